package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// A member leads only with a key that it has confirmed as its own. After an unknown outcome it adopts the key with a
// proof, and gives no promise until then.
func TestAcquire_Outcomes(t *testing.T) {
	const failoverTimeout = time.Second
	acquire := func(ctx context.Context, m *Member) error {
		return held(m, m.leaderKey.acquire)(ctx, m.latest(), election.AcquireLeader{
			LeaderEpoch: election.LeaderEpoch{Epoch: 2, Holder: "a"},
		})
	}
	takeOver := func(ctx context.Context, m *Member) error {
		return held(m, m.leaderKey.takeOver)(ctx, m.latest(), election.QuorumFailover{
			LeaderEpoch: election.LeaderEpoch{Epoch: 2, Holder: "a"}, Over: m.facts.Known.Cluster.Leader.ModRevision,
		})
	}
	for name, c := range map[string]struct {
		win         func(context.Context, *Member) error
		faults      memory.Faults
		held, found bool          // immediately, and after the watch has shown the key
		hidden      time.Duration // how long the old leader may still pass its health check
	}{
		"taken":                          {win: acquire, held: true, found: true},
		"acquired, response lost":        {win: acquire, faults: memory.Faults{Writes: memory.UnknownDone}, found: true},
		"not acquired, outcome unknown":  {win: acquire, faults: memory.Faults{Writes: memory.UnknownNotDone}},
		"unreachable":                    {win: acquire, faults: memory.Faults{Partition: true}},
		"quorum failover":                {win: takeOver, held: true, found: true, hidden: election.ServeFrom(0, failoverTimeout)},
		"quorum failover, response lost": {win: takeOver, faults: memory.Faults{Writes: memory.UnknownDone}, found: true, hidden: election.ServeFrom(0, failoverTimeout)},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.facts.Policy.Sync.FailoverTimeout = failoverTimeout
			if c.hidden != 0 {
				write(t, m, dcs.AcquireLeader("b", 0, election.Cluster{}, election.LeaderEpoch{Epoch: 1, Holder: "b"}, nil))
			}
			held(m, m.lease.round)(t.Context())
			m.faults(c.faults)
			err := c.win(t.Context(), m)
			m.faults(memory.Faults{})
			if m.facts.Leadership.Held() != c.held || (err == nil) != c.held ||
				m.leaderKey.race.Open() == c.faults.Partition {
				t.Errorf("%s: leader lease %+v, open: %t, %v", name, m.facts.Leadership, m.leaderKey.race.Open(), err)
			}
			if key := m.see(t).Leader; key.Name == "a" && !c.held {
				if err := held(m, m.leaderKey.adopt)(t.Context(), key.ModRevision); err != nil {
					t.Errorf("%s: not adopted: %v", name, err)
				}
			}
			leadership := m.facts.Leader()
			if leadership.Held() != c.found || c.found &&
				(leadership.Revision != m.facts.Known.Cluster.Leader.ModRevision ||
					p.armed[len(p.armed)-1].LeaderRevision != leadership.Revision) {
				t.Errorf("%s: leader lease %+v, key %+v, armed %+v", name, leadership, m.facts.Known.Cluster.Leader,
					p.armed)
			}
			if hidden := max(0, m.facts.sync.ServeFrom-m.rt.Now()); hidden != c.hidden {
				t.Errorf("%s: hidden for %s, want %s", name, hidden, c.hidden)
			}
		})
	}
}

// A promotion first sets the synchronous standbys and reserves a unique timeline (hazards 3 and 10 in
// docs/concepts/safety.md).
func TestPromote_Preparation(t *testing.T) {
	for name, c := range map[string]struct {
		before func(*Member, *machine)
		did    string
		fails  bool
	}{
		"asynchronous":                {did: "reserve promote"},
		"synchronous":                 {before: func(m *Member, _ *machine) { m.facts.Policy.Sync.Mode = election.SyncOn }, did: "load reserve promote"},
		"the setting fails":           {before: func(m *Member, p *machine) { m.facts.Policy.Sync.Mode, p.fails["load"] = election.SyncOn, errBroken }, did: "load", fails: true},
		"the timeline is in use":      {before: func(m *Member, _ *machine) { m.facts.Local.Timeline = 5 }, fails: true},
		"the key is being released":   {before: func(m *Member, _ *machine) { m.facts.Release(m.facts.Leadership.Revision) }, fails: true},
		"the fencer does not respond": {before: func(_ *Member, p *machine) { p.mute = true }, fails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			lead(t, m, "a")
			m.facts.Known.Revision = m.facts.Leadership.Revision
			m.facts.Known.Cluster.LeaderEpoch.NextTimeline = 5
			m.facts.Local.Timeline = 3
			if c.before != nil {
				c.before(m, p)
			}
			if err := held(m, m.starter.promote)(t.Context(), m.latest(), election.Promote{}); (err != nil) != c.fails || p.calls() != c.did {
				t.Errorf("%s: did %q, want %q; %v", name, p.calls(), c.did, err)
			}
		})
	}
}
