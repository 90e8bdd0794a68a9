package member

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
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
// docs/development/proofs.md).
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

// After a release the outcome is known. If the member still leads, no request is in flight that could remove its key.
func TestRelease_Outcomes(t *testing.T) {
	for name, c := range map[string]struct {
		before    func(*host)
		faults    memory.Faults
		kept      bool
		rewritten bool
	}{
		"success":                  {before: (*host).down},
		"the response is lost":     {before: (*host).down, faults: memory.Faults{Writes: memory.UnknownDone}},
		"the request was lost":     {before: (*host).down, faults: memory.Faults{Writes: memory.UnknownNotDone}, kept: true, rewritten: true},
		"the store is unreachable": {before: (*host).down, faults: memory.Faults{Partition: true}, kept: true},
		"the server runs":          {before: func(h *host) { h.connect(func(st *fencer.State) { st.Primary = false }) }, kept: true},
		"only the fencer has detected a running primary": {before: func(h *host) { h.down(); h.pid.Store(8) }, kept: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asPrimary(t)
			before := m.facts.Leadership.Revision
			c.before(h)
			m.faults(c.faults)
			time.AfterFunc(time.Second, func() { m.faults(memory.Faults{}) })
			err := held(m, m.leaderKey.release)(t.Context(), "a test")
			pass(time.Second)
			key := leaderKey(t, m)
			if (err != nil) != c.kept || key.Present != c.kept || m.facts.Leadership.Revision != key.ModRevision ||
				m.facts.Releasing != 0 {
				t.Errorf("%s: %v, key %+v, state %+v", name, err, key, m.facts.StateMachine)
			}
			if c.kept && (key.ModRevision != before) != c.rewritten || !c.kept && h.fence().Armed {
				t.Errorf("%s: revision %d, was %d; armed: %t", name, key.ModRevision, before, h.fence().Armed)
			}
		})
	}
}

// A stopping agent does not wait indefinitely. Its first request may still be applied, whatever happens to a second.
func TestRelease_StoppingAgentLeavesOutcomeUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		h.down()
		m.facts.stopping = true
		m.faults(memory.Faults{Writes: memory.UnknownNotDone})
		started := m.rt.Now()
		if err := held(m, m.leaderKey.release)(t.Context(), "a test"); err == nil || m.rt.Now()-started > election.ReleaseTimeout {
			t.Errorf("after %s: %v", m.rt.Now()-started, err)
		}
		m.faults(memory.Faults{Partition: true})
		_ = held(m, m.leaderKey.release)(t.Context(), "a test")
		if _, err := held(m, m.deadline.ensureArmed)(t.Context()); err == nil || h.fence().Armed {
			t.Errorf("a primary may start under the key: %v", err)
		}
	})
}

// The other members need not wait for the lease, and a lagging successor does not prevent the release.
func TestStop_LeaderReleasesKeyWithWALEnd(t *testing.T) {
	for name, c := range map[string]struct {
		successor string
		lags      error
	}{
		"no successor":          {},
		"a successor":           {successor: "b"},
		"a successor that lags": {"b", errBroken},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asPrimary(t)
			m.peers.impl = fakeCandidate{lacks: c.lags}
			addStandbys(m, strings.Fields(c.successor)...)
			execute(m, election.StopServer{Fast: true, ReleaseAfter: true})
			res, ended := outcome(m, election.JobStop)
			if now := m.see(t); !ended || res.Err != "" || now.Leader.Present || now.Release.Checkpoint != 250 || m.facts.Leadership.Held() || h.fence().Armed {
				t.Errorf("%s: result %+v, key %+v, release %+v, armed: %t", name, res, now.Leader, now.Release, h.fence().Armed)
			}
		})
	}
}

// A restored store shows an old leader key. The leader overwrites only the revision that it observed.
func TestRestoreLeaderKey_OnlyOverObservedRevision(t *testing.T) {
	for _, changed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asPrimary(t)
			passKey(t, m, "b")
			if m.see(t); changed {
				passKey(t, m, "c")
			}
			execute(m, election.RestoreLeaderKey{LeaderEpoch: election.LeaderEpoch{Epoch: 2, Holder: "a"}})
			key, token := leaderKey(t, m), h.fence().Token
			if (key.Name == "c") != changed || (m.facts.Leadership.Revision == key.ModRevision) == changed ||
				token.LeaderRevision != m.facts.Leadership.Revision {
				t.Errorf("changed: %t: key %+v, leader lease %+v, token %+v", changed, key, m.facts.Leadership, token)
			}
		})
	}
}

func TestDeleteStrayKey_OnlyObservedRevision(t *testing.T) {
	for _, changed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := asStandby(t)
			seen := m.facts.Known.Cluster.Leader
			if changed {
				passKey(t, m, "c")
			}
			execute(m, election.DeleteUnleasedKey{Name: seen.Name, Revision: seen.ModRevision})
			if _, failure := m.Last(&m.steps.strayKey); leaderKey(t, m).Present != changed || (failure != "") != changed {
				t.Errorf("changed: %t: key %+v, failure %q", changed, leaderKey(t, m), failure)
			}
		})
	}
}

// The watch may lag, so the loser of a race reads the winner from the store.
func TestAcquire_LoserReadsWinner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := onHost(t)
		held(m, m.lease.round)(t.Context())
		if _, err := m.store.impl.Apply(t.Context(), dcs.AcquireLeader("b", 0, *m.see(t), election.LeaderEpoch{Epoch: 1, Holder: "b"}, nil)); err != nil {
			t.Fatal(err)
		}
		execute(m, election.AcquireLeader{LeaderEpoch: election.LeaderEpoch{Epoch: 1, Holder: "a"}})
		if v := m.latest(); v.Store.Cluster.Leader.Name != "b" || v.LeaderLease.Held() || h.fence().Armed {
			t.Errorf("known leader %+v, leader lease %+v, armed: %t", v.Store.Cluster.Leader, v.LeaderLease, h.fence().Armed)
		}
	})
}

// A release with an unknown outcome rewrites the key, which must not end the resignation.
func TestResign_SurvivesRewrittenKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		h.down()
		before := m.facts.Leader()
		m.facts.unhealthy.resigned.Revision = before.Revision
		if kept, err := held(m, m.lease.rewrite)(t.Context(), before); !kept || err != nil {
			t.Fatalf("kept: %t, error: %v", kept, err)
		}
		if m.facts.Leader().Revision == before.Revision || !m.facts.resigned() {
			t.Errorf("revision %d, was %d; resigned: %t", m.facts.Leader().Revision, before.Revision,
				m.facts.resigned())
		}
	})
}

// No observation is needed for the other members to see that the server is no longer a primary.
func TestResign_EndsRoleWithoutObservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := asPrimary(t)
		m.facts.Local.Server, m.facts.Local.Role = election.ServerRunning, pgstate.RolePrimary
		if err := held(m, m.stopper.resign)(t.Context(), m.latest(), "a test"); err != nil {
			t.Fatal(err)
		}
		if role := m.latest().Local.RoleName(); role == "primary" || m.see(t).Leader.Present {
			t.Errorf("role %s, leader key %+v", role, m.see(t).Leader)
		}
	})
}

// A standby leader keeps its server running during a release. Its health check must fail even if a concurrent request,
// such as one for a shorter ttl, has rearmed the fencer.
func TestRelease_StandbyLeaderFailsHealthCheck(t *testing.T) {
	for name, c := range map[string]struct {
		outcome func(m *Member, revision int64)
		serves  bool
	}{
		"in flight":               {func(*Member, int64) {}, false},
		"applied, response lost":  {func(m *Member, revision int64) { m.facts.Settled(revision, 0) }, false},
		"lost, and key rewritten": {func(m *Member, revision int64) { m.facts.Settled(revision, revision+1) }, true},
		"not sent":                {func(m *Member, _ int64) { m.facts.NotSent() }, true},
	} {
		m := servingLeader(t)
		m.facts.Policy.StandbyCluster, m.facts.Local.Role = true, pgstate.RoleStandby
		m.facts.Release(m.facts.Leadership.Revision)
		c.outcome(m, m.facts.Leadership.Revision)
		if serves := m.ServeUntil() != 0; serves != c.serves {
			t.Errorf("%s: passes the health check: %t", name, serves)
		}
	}
}

// The member drops its leader lease only after the archiver has finished. A reconnected fencer must not be armed until
// then.
func TestGiveKey_LostResponseEndsUseOfKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		h.down()
		m.faults(memory.Faults{Writes: memory.UnknownDone})
		if err := held(m, m.leaderKey.giveKey)(t.Context(), m.latest(), dcs.ReleaseLeader(m.facts.Leadership.Revision, election.Release{Name: "a"}, nil)); err != nil {
			t.Fatal(err)
		}
		h.connect(func(st *fencer.State) { st.Armed = false })
		if m.Reconnected(t.Context()); h.fence().Armed {
			t.Error("the fencer was armed for a released key")
		}
	})
}

func TestRewrite_EndsAfterLaterStopRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := asPrimary(t)
		m.faults(memory.Faults{Partition: true})
		time.AfterFunc(time.Minute, func() { m.locked(func() { m.facts.stopping = true }) })
		ctx, cancel := m.rt.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		if _, err := held(m, m.lease.rewrite)(ctx, m.facts.Leader()); err == nil || ctx.Err() != nil || !m.latest().Stopping {
			t.Errorf("got %v, want a failure that the stop request causes", err)
		}
	})
}

func TestStop_ArchiverKeepsItsTimeWhileStoreFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		lead(t, m, "a")
		m.facts.Local.Server, m.facts.Local.Role = election.ServerRunning, pgstate.RolePrimary
		addStandbys(m, "b")
		m.peers.impl = fakeCandidate{}
		p.ignored = []string{"clean"}
		m.faults(memory.Faults{Partition: true})
		time.AfterFunc(time.Second, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.control = Control{ShutDown: true, Checkpoint: 200, Timeline: 1}
		})
		defer time.AfterFunc(4*exitTimeout, p.down).Stop()
		err := held(m, m.stopper.stopServer)(t.Context(), m.latest(), election.StopServer{Fast: true, ReleaseAfter: true})
		if !storeFailure(err) || p.calls() != "checkpoint clean" {
			t.Errorf("did %q: %v", p.calls(), err)
		}
	})
}
