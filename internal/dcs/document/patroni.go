package document

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// ErrPatroniLeads means that a Patroni member holds its own leader lock for this cluster. Patroni cannot see pgha's
// document, so the two must not run together.
var ErrPatroniLeads = errors.New("a Patroni member holds the leader lock of this cluster")

// ImportedKeys lists the keys that a new document takes over from Patroni.
func ImportedKeys() []string {
	return []string{dcs.KeyInitialize, dcs.KeyConfig, dcs.KeyHistory, dcs.KeyStatus, dcs.KeySync}
}

// patroniReadGap is the longest gap between two reads that is tolerated regardless of Patroni's TTL.
const patroniReadGap = 2 * maxWatchRetry

// patroniTimer records since when the stamp of Patroni's lock has not changed.
type patroniTimer struct {
	stamp       string
	since, last election.Instant // of the first and the last read that returned it
}

// startsLeading reports whether a transaction creates the leader key or a bootstrap claim.
func (c *Client) startsLeading(txn dcs.Txn) bool {
	v := c.Newest()
	return slices.ContainsFunc(txn.Then, func(op dcs.Op) bool {
		if op.Lease == 0 || op.Key != dcs.KeyLeader && op.Key != dcs.KeyInitialize {
			return false
		}
		if v.Document == nil {
			return true
		}
		_, exists := v.Get(op.Key)
		return !exists
	})
}

// checkPatroni returns an error that wraps dcs.ErrUnavailable unless Patroni's lock is absent or has expired.
func (c *Client) checkPatroni(ctx context.Context, withKeys bool) (Patroni, error) {
	sent := c.opts.Now()
	p, err := c.opts.Transport.Patroni(ctx, withKeys)
	if err != nil {
		return p, c.failed(dcs.ErrUnavailable, fmt.Errorf("could not check for a leader lock of Patroni: %w", err))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	// As for pgha's own leases, only time between successful reads counts.
	if c.patroni.stamp != p.Stamp || c.patroni.since == 0 || now-c.patroni.last > max(p.TTL/4, patroniReadGap) {
		c.patroni = patroniTimer{stamp: p.Stamp, since: now}
	}
	c.patroni.last = now
	known := c.newest.Document != nil && c.newest.StalePatroniLock == p.Stamp && p.Stamp != ""
	decided := p.TTL > 0 && (known || sent-c.patroni.since > election.VacancyWait(p.TTL, 0))
	if p.Holder == "" || decided {
		return p, nil
	}
	c.observer.failed(now) // no lease can be ended meanwhile
	return p, fmt.Errorf(
		"%w: %w (%q); stop Patroni and its PostgreSQL on all members, and wait until the lock has expired",
		dcs.ErrUnavailable, ErrPatroniLeads, p.Holder,
	)
}

// Origin describes the past of a member's data directory.
type Origin uint8

const (
	// NoData is an empty data directory, or a program that has none.
	NoData Origin = iota
	// Adopted data has never been part of a pgha cluster.
	Adopted
	// UsedBefore means that the member has belonged to a pgha cluster.
	UsedBefore
)

// importPatroni fills a new document with the system identifier, settings and history of a Patroni cluster, if there
// is one. They are outdated if an earlier document was lost. Only a member with data can know that, so a member without
// data leaves the creation to it.
func (c *Client) importPatroni(ctx context.Context, d *Document) error {
	p, err := c.checkPatroni(ctx, c.opts.Origin != UsedBefore && c.Newest().Document == nil)
	if err != nil {
		return err
	}
	if c.opts.Origin == NoData && len(p.Keys[dcs.KeyInitialize]) > 0 {
		return fmt.Errorf(
			"%w: the store has a Patroni cluster of this name; start pgha on a member that has its data, or "+
				"delete Patroni's objects to create a new cluster", dcs.ErrUnavailable,
		)
	}
	var txn dcs.Txn
	for _, key := range ImportedKeys() {
		if value := p.Keys[key]; len(value) > 0 {
			txn.Then = append(txn.Then, dcs.Op{Key: key, Value: value})
		}
	}
	p.recordIn(d)
	if _, err = d.Apply(txn); err == nil && len(d.Encode()) > softLimit {
		err = fmt.Errorf("%w: Patroni's settings and history exceed %d KiB; run Patroni once with a lower "+
			"max_timelines_history", dcs.ErrUnavailable, softLimit>>10)
	}
	return err
}

// recordIn records a lock that has expired, so that no agent waits for it again.
func (p Patroni) recordIn(d *Document) {
	if p.Holder != "" {
		d.StalePatroniLock = p.Stamp
	}
}
