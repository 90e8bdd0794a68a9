package member

import (
	"bytes"
	"context"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// heard notes that the store answered.
func (m *Member) heard() {
	m.With(func() { m.Known.FreshAt, m.StoreErr = m.w.Now(), "" })
}

// StoreTrouble notes that the store does not answer, and logs each kind of message once.
func (m *Member) StoreTrouble(err error) {
	changed := false
	m.With(func() {
		changed = m.StoreErr != err.Error()
		m.StoreErr = err.Error()
	})
	if changed {
		m.log.Warn("consensus store", zap.Error(err))
	}
}

// Stored is what a snapshot of the store brought.
type Stored struct {
	// Before is what was known before it. Back: the store went back in time.
	Before election.Cluster
	Back   bool
	// Settings: the dynamic configuration is another one, and is to count from now on.
	Settings bool
}

// Snapshot makes a snapshot of the store the present one, and has whoever waits for it hear of that. config is the dynamic configuration as it is
// there; nil: there is none. vanished are the leader keys that were deleted since the last one. also is done under the same lock, and says whether
// other settings are in force by now.
func (m *Member) Snapshot(c *election.Cluster, config []byte, vanished []election.Leader, also func(Stored) (settings bool)) {
	settings, another := false, false
	m.With(func() {
		before, leads := m.Known.Cluster, m.Leader().Held()
		back := m.Known.Take(c, vanished, m.w.Now())
		if m.StoreErr = ""; back {
			m.KeyStale, m.AppliedConfig = true, 0 // the own key may be an old one as well, and revisions come again
		}
		m.Race.Moved(c.LeaderEpoch.ModRevision)
		settings = also(Stored{before, back, m.takeConfig(config, &before, back, leads)})
		m.noteMissedSlots(m.w.Now())
		another = before.Leader != c.Leader || before.Failover != c.Failover
	})
	if another {
		m.LookSoon()
	}
	if another || settings {
		m.ProveNow()
	}
	m.asks.Raise()
	m.News()
}

// takeConfig says whether the dynamic configuration is to be read. After the store went back in time revisions come again, perhaps before this
// member looks: what the key says counts. The leader has the last word then: it writes back what counted until now. The others take up what they find
// meanwhile. Callers hold the lock.
func (m *Member) takeConfig(config []byte, before *election.Cluster, back, leads bool) bool {
	k, c := &m.Known, &m.Known.Cluster
	another := !bytes.Equal(m.config, config)
	if back {
		k.OldConfig = leads && another && len(config) > 0 && len(m.config) > 0
	}
	m.config = config
	old := k.OldConfig
	k.OldConfig = old && c.ConfigRev <= k.Back.Revision && (c.Leader.Name == m.name || c.Leader.ModRevision <= k.Back.Revision)
	if k.OldConfig || !old && !back && !another && c.ConfigRev == before.ConfigRev {
		return false
	}
	m.AppliedConfig = 0
	return true
}

// contradicted takes up what a read of the leader key showed, which may be newer than the watch: the leader lease that the read was for must
// not outlive it. One won since then is another matter.
func (m *Member) contradicted(p dcs.Proof, revision int64) {
	m.With(func() {
		now := m.w.Now()
		if !m.Known.TakeProof(dcs.ProvenLeader(p), p.Revision, now) {
			return
		}
		own := m.Leader()
		if p.Present || own.Revision != revision || now >= own.Promised+own.TTL-2*m.MarginOf(own) {
			m.Refuted = revision // a key that is merely gone is put back while promises hold
		}
	})
	m.News()
}

// askLease asks the store whether the vanished key's lease is over.
func (m *Member) askLease(ctx context.Context, id election.LeaseID) error {
	gone, err := m.store.LeaseGone(ctx, id)
	if err != nil {
		return err
	}
	m.With(func() { m.Known.TakeLease(id, gone) })
	if !gone {
		m.w.Sleep(ctx, retryPause)
	}
	return nil
}
