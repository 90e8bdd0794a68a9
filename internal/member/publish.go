package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// ownKey is the state of this member's key, members/<name>.
type ownKey struct {
	// value is the last written value. quiet is the same value without WAL positions.
	value, quiet []byte
	lease        election.LeaseID
	// at is the time of the last attempt, and failed its outcome.
	at     election.Instant
	failed bool
}

// ownKeyPause is the minimum interval before a write is repeated that failed or that the store does not show.
const ownKeyPause = time.Second

// due reports whether the key must be written now, and whether it may be because loop_wait has elapsed. The caller must
// hold the lock.
func (m *Member) due(v *election.View, quiet []byte) (must, may bool) {
	k, ago := &m.key, m.rt.Now()-m.key.at
	if k.failed && ago < ownKeyPause {
		return false, false
	}
	stored, present := m.Known.Cluster.Member(v.Self.Name)
	// A write with an unknown outcome may be applied after a newer one.
	missing := !present || stored.Lease != v.Lease || stored.ModRevision > m.KeyRevision
	changed := m.KeyStale || k.lease != v.Lease || !slices.Equal(k.quiet, quiet)
	must = changed || missing && ago > ownKeyPause
	return must, ago >= v.Policy.LoopWait-TickSlack(v.Policy.LoopWait)
}

// publish writes members/<name> when its content has changed (row D-25). Changes of WAL positions alone are written
// once per loop_wait, and an idle cluster writes nothing.
func (m *Member) publish(v *election.View) {
	// keep the previous agent process's value until the first observation
	if v.Lease == 0 || !v.Store.Seen || v.Local.At == 0 {
		return
	}
	quiet := m.server.Describe(v, false)
	var must, may bool
	var last []byte
	m.With(func() {
		must, may = m.due(v, quiet)
		last = m.key.value
	})
	if !must && !may {
		return
	}
	value := m.server.Describe(v, true)
	if value == nil || !must && slices.Equal(last, value) {
		return
	}
	m.Once(&m.steps.publish, StoreTimeout, func(ctx context.Context) error {
		res, err := m.store.Apply(ctx, dcs.PutMember(v.Self.Name, v.Lease, value))
		m.With(func() {
			if m.key.at, m.key.failed = m.rt.Now(), err != nil; err == nil {
				m.key.value, m.key.quiet, m.key.lease = value, quiet, v.Lease
				m.KeyStale, m.KeyRevision = false, res.Revision
			}
		})
		switch {
		case errors.Is(err, dcs.ErrLeaseNotFound):
			m.ProveNow()
			return nil
		case err == nil:
			m.Count.Writes.Add(1)
		}
		return err
	})
}
