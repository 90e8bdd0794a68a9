package document

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Load implements dcs.Store.
func (c *Client) Load(ctx context.Context) (dcs.Snapshot, error) {
	v, err := c.Read(ctx)
	if err != nil {
		return dcs.Snapshot{}, err
	}
	return v.Snapshot(), nil
}

// Prove implements dcs.Store.
func (c *Client) Prove(ctx context.Context) (dcs.Proof, error) {
	v, err := c.Read(ctx)
	if err != nil {
		return dcs.Proof{}, err
	}
	p := dcs.Proof{RaftTerm: v.Era, Revision: v.Revision}
	p.Leader, p.Present = v.Get(dcs.KeyLeader)
	return p, nil
}

// LeaseGone implements dcs.Store.
func (c *Client) LeaseGone(ctx context.Context, id election.LeaseID) (bool, error) {
	v, err := c.Read(ctx)
	if err != nil {
		return false, err
	}
	_, alive := v.Lease(id)
	return !alive, nil
}

// Apply implements dcs.Store.
func (c *Client) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	var patroni Patroni
	if c.startsLeading(txn) {
		var err error
		if patroni, err = c.checkPatroni(ctx, false); err != nil {
			return dcs.TxnResult{}, err
		}
	}
	done := false
	v, err := c.update(ctx, sizeLimit(txn), func(d *Document) (write bool, err error) {
		before := d.Revision
		patroni.recordIn(d)
		done, err = d.Apply(txn)
		return d.Revision != before, err
	})
	if err != nil {
		return dcs.TxnResult{}, err
	}
	return dcs.TxnResult{Done: done, Revision: v.Revision, RaftTerm: v.Era}, nil
}

// Grant implements dcs.Store. The TTL is rounded up to milliseconds.
func (c *Client) Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error) {
	g := dcs.Grant{
		ID:  election.LeaseID(c.opts.Random()>>1 | 1),
		TTL: min(max(ttl+time.Millisecond-1, time.Millisecond), maxTTL).Truncate(time.Millisecond),
	}
	sent := c.opts.Now()
	v, err := c.update(ctx, hardLimit, func(d *Document) (bool, error) {
		d.Grant(g.ID, g.TTL)
		return true, nil
	})
	if err != nil {
		return dcs.Grant{}, err
	}
	c.wrote(v, g.ID, sent)
	return g, nil
}

// KeepAlive implements dcs.Store. For a lease without a critical key, it usually only reads the document.
//
// If the previous renewal of a critical lease may be older than RollbackGrace, the lease is renewed twice. Observers
// that miss the last write then still wait for the TTL after this call began.
func (c *Client) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	ka, late, err := c.renew(ctx, id)
	if late {
		ka, _, err = c.renew(ctx, id)
	}
	return ka, err
}

func (c *Client) renew(ctx context.Context, id election.LeaseID) (_ dcs.KeepAlive, late bool, err error) {
	sent := c.opts.Now()
	var l Lease
	write := false
	v, err := c.update(ctx, hardLimit, func(d *Document) (_ bool, err error) {
		var alive bool
		l, alive = d.Lease(id)
		if !alive {
			return false, dcs.ErrLeaseNotFound
		}
		c.mu.Lock()
		last, known := c.written[id]
		c.mu.Unlock()
		recent := func(limit time.Duration) bool { return known && surelyWithin(sent-last, limit) }
		late = d.critical(id) && !recent(RollbackGrace(l.TTL))
		write = d.critical(id) || !recent(writeInterval(l.TTL))
		if write {
			d.renew(id)
		}
		return write, nil
	})
	if errors.Is(err, dcs.ErrUnknownOutcome) { // a renewal can be repeated
		err = fmt.Errorf("%w: %s", dcs.ErrUnavailable, err.Error())
	}
	if err != nil {
		return dcs.KeepAlive{}, false, err
	}
	if write {
		c.wrote(v, id, sent)
	}
	return dcs.KeepAlive{TTL: l.TTL, RaftTerm: v.Era}, late, nil
}

func (c *Client) wrote(v Version, id election.LeaseID, sent election.Instant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if v.Era == c.newest.Era {
		c.written[id] = sent
	}
}

// Revoke implements dcs.Store.
func (c *Client) Revoke(ctx context.Context, id election.LeaseID) error {
	_, err := c.update(ctx, hardLimit, func(d *Document) (bool, error) {
		if _, alive := d.Lease(id); !alive {
			return false, dcs.ErrLeaseNotFound
		}
		d.end(id)
		return true, nil
	})
	return err
}

// NextCheck returns when Expire is due, and the timeout for that call. ok is false while there are no leases. The
// result changes with each new version of the document.
func (c *Client) NextCheck() (due election.Instant, timeout time.Duration, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.observer.next()
}

// Expire reads the document, and ends the leases whose counter has not changed for their lifetime. It returns those
// leases.
func (c *Client) Expire(ctx context.Context) (ended []Lease, err error) {
	v, err := c.Read(ctx)
	if err != nil || len(c.expired(v.Document)) == 0 {
		return nil, err
	}
	_, err = c.update(ctx, hardLimit, func(d *Document) (bool, error) {
		ended = c.expired(d)
		for _, l := range ended {
			d.end(l.ID)
		}
		return len(ended) > 0, nil
	})
	if err != nil {
		return nil, err
	}
	return ended, nil
}

func (c *Client) expired(d *Document) []Lease {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.Leases), func(l Lease) bool { return !c.observer.expired(l) })
}
