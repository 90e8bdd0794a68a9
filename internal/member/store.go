package member

import (
	"bytes"
	"context"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// storeResponded records a successful response of the store.
func (m *Member) storeResponded() {
	m.With(func() {
		m.Known.FreshAt = m.rt.Now()
		m.clearStoreError()
	})
}

// clearStoreError ends an outage of the store, if there is one. The caller must hold the lock.
func (m *Member) clearStoreError() {
	if m.StoreErr != "" {
		m.StoreErr, m.Known.FailingAt = "", m.rt.Now()
	}
}

// StoreFailed records a failed request to the store, and logs it unless the error is unchanged.
func (m *Member) StoreFailed(err error) {
	changed := false
	m.With(func() {
		changed = m.StoreErr != err.Error()
		m.StoreErr = err.Error()
	})
	if changed {
		m.log.Warn("consensus store request failed", zap.Error(err))
	}
}

// Stored describes the effect of a new snapshot of the store.
type Stored struct {
	// Before is the previous snapshot. Back is set when the store was rolled back.
	Before election.Cluster
	Back   bool
	// Settings is set when a changed dynamic configuration must take effect.
	Settings bool
}

// Snapshot records a snapshot of the store and wakes the loops that depend on it. config is the stored dynamic
// configuration, or nil. vanished lists the leader keys deleted since the previous snapshot. also is called under the
// same lock, and reports whether the effective settings have changed.
func (m *Member) Snapshot(c *election.Cluster, config []byte, vanished []election.Leader, also func(Stored) (settings bool)) {
	settings, another := false, false
	m.With(func() {
		before, leads := m.Known.Cluster, m.Leader().Held()
		if m.Known.FailedOverByTimeout(c, m.LeaderHeartbeat) {
			m.Backoff = m.Backoff.With(m.rt.Now(), &m.Policy)
		}
		back := m.Known.ApplySnapshot(c, vanished, m.rt.Now())
		if m.clearStoreError(); back {
			m.KeyStale, m.AppliedConfig = true, 0 // the member key may be old too, and revision numbers will repeat
			if !m.resigned() {
				m.unhealthy.resigned = election.Resignation{}
			}
		}
		m.Race.Moved(c.LeaderEpoch.ModRevision)
		settings = also(Stored{before, back, m.takeConfig(config, &before, back, leads)})
		m.noteMissedSlots(m.rt.Now())
		another = before.Leader != c.Leader || before.Failover != c.Failover
	})
	if another {
		m.ObserveSoon()
	}
	if another || settings {
		m.ProveNow()
	}
	if c.FollowsStalledLeader(m.name) {
		m.progressSignal.Raise()
	}
	m.heartbeatSignal.Raise()
	m.Wake()
}

// takeConfig reports whether the dynamic configuration must be read. After a rollback of the store, revision numbers
// repeat, possibly before this member notices, so the content is compared as well. The leader then writes back the
// configuration that was in effect, and the other members use the stored one until it has. The caller must hold the
// lock.
func (m *Member) takeConfig(config []byte, before *election.Cluster, back, leads bool) bool {
	k, c := &m.Known, &m.Known.Cluster
	another := !bytes.Equal(m.config, config)
	if back {
		bothConfigured := len(config) > 0 && len(m.config) > 0
		k.OldConfig = leads && another && bothConfigured
	}
	m.config = config
	old := k.OldConfig
	noNewLeader := c.Leader.Name == m.name || c.Leader.ModRevision <= k.Rollback.Revision
	k.OldConfig = old && c.ConfigRev <= k.Rollback.Revision && noNewLeader
	storeChanged := old || back || another
	if k.OldConfig || !storeChanged && c.ConfigRev == before.ConfigRev {
		return false
	}
	m.AppliedConfig = 0
	return true
}

// contradicted records a read of the leader key, which may be newer than the watch. It ends the leader lease that the
// read was made for, but not one acquired since.
func (m *Member) contradicted(p dcs.Proof, revision int64) {
	m.With(func() {
		now := m.rt.Now()
		if !m.Known.ApplyLeaderRead(dcs.ProvenLeader(p), p.Revision, now) {
			return
		}
		leadership := m.Leader()
		if p.Present || leadership.Revision != revision || now >= leadership.Promised+leadership.TTL-2*m.MarginOf(leadership) {
			m.Refuted, m.RefutedAt = revision, now // a key that was only deleted is restored while failsafe promises hold
		}
	})
	m.Wake()
}

// checkLease queries whether the lease of the deleted leader key has ended.
func (m *Member) checkLease(ctx context.Context, id election.LeaseID) error {
	gone, err := m.store.LeaseGone(ctx, id)
	if err != nil {
		return err
	}
	m.With(func() { m.Known.ApplyLeaseStatus(id, gone) })
	if !gone {
		m.rt.Sleep(ctx, retryPause)
	}
	return nil
}
