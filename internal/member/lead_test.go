package member

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// For every quorum size, the health check fails before that of a successor that the silent voters elect at once.
func TestServeUntil_EndsBeforeSuccessorServes(t *testing.T) {
	const failoverTimeout = 700 * time.Millisecond
	heardAt := map[string]election.Instant{"b": 10 * time.Second, "c": 11 * time.Second, "d": 12 * time.Second}
	responded := func(revision int64, quorum int, at map[string]election.Instant, names ...string) election.Instant {
		m, _, _ := lone(t)
		m.facts.Leadership = election.LeaderLease{Revision: 7}
		m.facts.Known.Cluster.Sync = election.SyncState{Leader: "a", QuorumConfig: voters(quorum, names...)}
		m.health.voterHeartbeats = voterHeartbeats{revision: revision, at: at}
		reached, _ := held(m, m.health.lastQuorumHeartbeat)()
		return reached
	}
	for quorum := 1; quorum <= 3; quorum++ {
		until := election.ServeUntil(election.LeaderLease{}, responded(7, quorum, heardAt, "b", "c", "d"), failoverTimeout)
		lost := 0
		for _, at := range heardAt {
			if until >= election.ServeFrom(at, failoverTimeout) {
				lost++
			}
		}
		if lost >= quorum || until <= 10*time.Second {
			t.Errorf("quorum %d: healthy until %s, when %d voters may have frozen", quorum, until, lost)
		}
	}
	one := map[string]election.Instant{"b": 10 * time.Second}
	if got := responded(7, 1, one, "b", "c"); got != 0 {
		t.Errorf("one voter of two, where one vote is enough: reached at %s, want never", got)
	}
	if got := responded(7, 2, one, "b", "c"); got != 10*time.Second {
		t.Errorf("one voter of two, where two votes are needed: reached at %s, want 10s", got)
	}
	if got := responded(8, 2, one, "b", "c"); got != 0 {
		t.Errorf("heartbeats for another leader key count: %s", got)
	}
}

// servingLeader returns a member that holds the leader key at revision 50 and passes its health check.
func servingLeader(t *testing.T) *Member {
	t.Helper()
	m, _, f := lone(t)
	now := m.rt.Now()
	m.Fencer.Connected(f, fencer.State{Armed: true, Postmaster: 7, Token: fencer.Token{Arm: 3, LeaderRevision: 50, Lease: 9, Until: now + 25*time.Second}})
	m.facts.Leadership = election.LeaderLease{Revision: 50, Lease: 9, Sent: now, TTL: 30 * time.Second}
	m.facts.Lease.ID = 9
	m.facts.Armed = 3
	m.facts.Known.Seen = true
	m.facts.Local = election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary}
	m.facts.Responding, m.facts.earlierCommits.settled = true, true
	if m.ServeUntil() <= now {
		t.Fatal("a serving leader fails its health check")
	}
	return m
}

// After a rollback of the store, the restored leader key can get the revision of the key that was lost.
func TestServeUntil_LaterProofOverridesRefutation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := servingLeader(t)
		proof := m.facts.Leader()
		held(m, m.storeView.contradicted)(dcs.Proof{Revision: 49, Present: true}, proof.Revision)
		if m.facts.Prolong(proof); m.ServeUntil() != 0 {
			t.Error("a proof that was sent before the refutation overrode it")
		}
		time.Sleep(time.Second)
		proof.Sent = m.rt.Now()
		if m.facts.Prolong(proof); m.ServeUntil() == 0 {
			t.Error("the health check fails after a later proof")
		}
	})
}

// Once a job that stops the server has begun, the health check fails, whatever heartbeats, proofs or observations
// arrive.
func TestServeUntil_ZeroWhileStopping(t *testing.T) {
	m := servingLeader(t)
	now := m.rt.Now()
	held(m, m.jobs.setJobState)(election.StateStopping)
	m.RecordVoterHeartbeat("b", 50, now)
	m.facts.Prolong(election.LeaderLease{Revision: 50, Sent: m.rt.Now(), TTL: 30 * time.Second})
	if until := m.ServeUntil(); until != 0 {
		t.Errorf("healthy for another %s", until-now)
	}
	held(m, m.jobs.setJobState)("")
	m.Fencer.Event(fencer.Event{Kind: fencer.EventExited, Pid: 7})
	if until := m.ServeUntil(); until != 0 {
		t.Errorf("healthy for another %s although its server has exited", until-now)
	}
}

// An outdated decision must not point the server at a leader that it has since frozen against, discard the timeline
// reservation of a promotion, or let restored data stream.
func TestWriteFiles_OutdatedDecisionRefused(t *testing.T) {
	up := Upstream{Name: "b", ConnURL: "postgres://b/"}
	for name, c := range map[string]struct {
		change  func(*Member)
		up      Upstream
		refused bool
	}{
		"nothing happened":                      {func(*Member) {}, up, false},
		"another leads":                         {func(m *Member) { m.facts.Known.Cluster.Leader.ModRevision = 120 }, up, false},
		"it froze, and another leads":           {func(m *Member) { m.facts.Known.Cluster.Leader.ModRevision, m.facts.freeze.RestoreOff = 120, true }, up, true},
		"it froze, and the same one leads":      {func(m *Member) { m.facts.freeze.RestoreOff = true }, up, false},
		"it has become the leader":              {func(m *Member) { m.facts.Leadership.Revision = 120 }, up, true},
		"it has become the leader, no upstream": {func(m *Member) { m.facts.Leadership.Revision = 120 }, Upstream{}, false},
		"it is being promoted":                  {func(m *Member) { m.facts.Job.Kind = election.JobPromote }, Upstream{}, true},
		"it is being restored":                  {func(m *Member) { m.facts.Job.Kind = election.JobRestore }, up, true},
		"it is being restored, no upstream":     {func(m *Member) { m.facts.Job.Kind = election.JobRestore }, Upstream{}, false},
		"it has been restored":                  {func(m *Member) { m.facts.Local.Restore.ID = 5 }, up, true},
	} {
		m, _, _ := lone(t)
		m.facts.Known.Cluster.Leader.ModRevision = 100
		v := m.latest()
		c.change(m)
		if err := held(m, m.files.outdated)(v, true, c.up); (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A leader whose server crashed releases its key for another member. A decision made during the release must not
// reacquire it.
func TestAcquire_ReleasedKeyIsNotRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		lead(t, m, "a")
		v := m.latest()
		m.server.impl = downServer{}
		m.facts.Known.Cluster.Leader = election.Leader{}
		if err := held(m, m.leaderKey.release)(t.Context(), "the server does not start"); err != nil {
			t.Fatal(err)
		}
		err := held(m, m.leaderKey.acquire)(t.Context(), v, election.AcquireLeader{
			LeaderEpoch: election.LeaderEpoch{Epoch: 2, Holder: "a"},
		})
		if p, perr := m.store.impl.Prove(t.Context()); err == nil || perr != nil || p.Present {
			t.Errorf("the key is back: %+v, %v, %v", p, err, perr)
		}
	})
}

// downServer is a server whose pg_control cannot be read.
type downServer struct{ serving }

func (downServer) Control() (Control, error) { return Control{}, errors.New("none") }

// A failing step backs off, and a completed write is not repeated before the watch shows it.
func TestStep_Backoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		s, tried := &Step{Name: "try"}, 0
		for started := m.rt.Now(); m.rt.Now() < started+10*time.Second; time.Sleep(time.Millisecond) {
			m.Once(s, time.Second, func(context.Context) error { tried++; return errors.New("no") })
		}
		if tried < 8 || tried > 12 {
			t.Errorf("tried %d times within ten seconds", tried)
		}
		tried = 0
		time.Sleep(time.Hour) // an old failure must not slow down the next attempt
		for started := m.rt.Now(); m.rt.Now() < started+time.Second; time.Sleep(time.Millisecond) {
			m.Once(s, time.Second, func(context.Context) error { tried++; return errors.New("no") })
		}
		if tried < 4 {
			t.Errorf("tried %d times within a second, long after it failed last", tried)
		}
		if held(m, m.steps.wrote)(s, "offer", 11); !held(m, m.steps.written)(s, "offer", 10) || held(m, m.steps.written)(s, "offer", 11) || held(m, m.steps.written)(s, "another", 10) {
			t.Error("the pending write is not the completed one")
		}
		if time.Sleep(2 * pendingTimeout); held(m, m.steps.written)(s, "offer", 10) {
			t.Error("the pending write never times out")
		}
	})
}
