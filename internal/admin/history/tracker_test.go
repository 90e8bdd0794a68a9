package history

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

const ms = time.Millisecond

// scene feeds a Tracker the decisions of standby a in a cluster that b leads.
type scene struct {
	*Tracker
	v    election.View
	lost []string
}

func newScene() *scene {
	s := &scene{Tracker: NewTracker()}
	s.v.Self.Name, s.v.Policy.TTL = "a", 10*time.Second
	s.v.Store.Cluster = election.Cluster{
		Revision:    10,
		Leader:      election.Leader{Present: true, Name: "b", ModRevision: 5},
		LeaderEpoch: election.LeaderEpoch{Epoch: 1, Holder: "b", ModRevision: 5},
		Members:     []election.Member{{Name: "b", State: election.StateRunning, PghaVersion: "1"}},
		Status:      election.Status{Optime: 1000},
	}
	s.v.Local.Streaming = true
	s.decide(90_000*ms, "member.steady")
	return s
}

func (s *scene) decide(at election.Instant, rule election.RuleID, actions ...election.Action) {
	s.v.Now = at
	if lost := s.Observe(&s.v, &election.Plan{Rule: rule, Actions: actions}); lost != "" {
		s.lost = append(s.lost, lost)
	}
}

func (s *scene) vacate(at election.Instant) {
	s.v.Store.Cluster.Leader, s.v.Store.Vacancy.Since = election.Leader{}, at
}

func (s *scene) expire(at election.Instant) {
	s.vacate(at)
	s.v.Store.Cluster.Members = nil
}

func (s *scene) stop(at election.Instant) {
	s.v.Store.Cluster.Members[0].State = election.StateStopping
	s.decide(at, "member.steady")
}

func (s *scene) release(checkpoint pgstate.LSN, reason string) {
	s.v.Store.Cluster.Release = election.Release{Name: "b", LeaderRevision: 5, Checkpoint: checkpoint, Reason: reason}
}

// receiveKey shows the leader key of a, whose WAL ends at lsn, in the snapshot.
func (s *scene) receiveKey(lsn pgstate.LSN) {
	c := &s.v.Store.Cluster
	c.Revision, c.Leader = 20, election.Leader{Present: true, Name: "a", ModRevision: 20}
	c.LeaderEpoch = election.LeaderEpoch{Epoch: 2, Holder: "a", ParentTimeline: 2, LSN: lsn, ModRevision: 20}
}

func (s *scene) lead(at election.Instant, lsn pgstate.LSN) {
	s.receiveKey(lsn)
	s.v.LeaderLease.Revision = 20
	s.decide(at, "leader.promote")
}

func (s *scene) expireAndWin() {
	s.expire(110_000 * ms)
	s.decide(110_000*ms, "race.wait_lease")
	s.decide(110_005*ms, "race.probe")
	s.decide(110_020*ms, "race.acquire", election.AcquireLeader{})
	s.v.LeaderLease.Revision = 20 // the response arrives before the snapshot
	s.decide(110_030*ms, "leader.wait_snapshot")
	s.lead(110_040*ms, 900)
}

func (s *scene) handOver(request election.FailoverRequest) {
	s.v.Store.Cluster.Failover = request
	s.decide(99_000*ms, "member.offer")
	s.stop(100_010 * ms)
	s.release(2000, "switchover to a")
	s.v.Store.Cluster.Failover = election.FailoverRequest{}
	s.receiveKey(2000)
	s.decide(100_200*ms, "lease.adopt")
	s.lead(100_210*ms, 2000)
}

func (s *scene) releaseAndWin(checkpoint pgstate.LSN, reason string) {
	s.stop(100_010 * ms)
	s.release(checkpoint, reason)
	s.vacate(100_200 * ms)
	s.decide(100_200*ms, "race.acquire", election.AcquireLeader{})
	s.lead(100_210*ms, 2000)
}

func (s *scene) reportStall(at election.Instant, stalled bool) {
	s.v.Store.Cluster.Members[0].Stalled = stalled
	s.decide(at, "member.steady")
}

func TestTracker_CauseAndPhases(t *testing.T) {
	request := election.FailoverRequest{Leader: "b", Candidate: "a", Requester: "alice"}
	for name, c := range map[string]struct {
		play            func(*scene)
		lastCommit, end election.Instant
		want            RoleChange
		lost            int
	}{
		"lease expires under load": {
			(*scene).expireAndWin, 101_000 * ms, 110_200 * ms,
			RoleChange{Cause: LeaderLost, Rule: "race.acquire", LagBytes: 100, Phases: Phases{9000, 5, 25, 170}},
			1,
		},
		"lease expires while idle": {
			(*scene).expireAndWin, 3000 * ms, 110_200 * ms,
			RoleChange{Cause: LeaderLost, Rule: "race.acquire", LagBytes: 100, Phases: Phases{10000, 5, 25, 170}},
			1,
		},
		"clock of the old leader is ahead": {
			(*scene).expireAndWin, 500_000 * ms, 110_200 * ms,
			RoleChange{Cause: LeaderLost, Rule: "race.acquire", LagBytes: 100, Phases: Phases{10000, 5, 25, 170}},
			1,
		},
		"stalled leader resigns": {
			func(s *scene) {
				s.reportStall(91_000*ms, true)
				s.reportStall(100_000*ms, false)
				s.releaseAndWin(0, "server stalled: disk")
			}, 85_000 * ms, 100_300 * ms,
			RoleChange{Cause: LeaderResigned, Detail: "server stalled: disk", Rule: "race.acquire", Phases: Phases{15010, 190, 10, 90}},
			0,
		},
		"stalled leader cannot release its key": {
			func(s *scene) { s.reportStall(91_000*ms, true); s.expireAndWin() }, 85_000 * ms, 110_200 * ms,
			RoleChange{Cause: LeaderLost, Detail: "server stalled", Rule: "race.acquire", LagBytes: 100, Phases: Phases{25000, 5, 25, 170}},
			1,
		},
		"leader is lost after a stall has ended": {
			func(s *scene) { s.reportStall(91_000*ms, true); s.reportStall(92_000*ms, false); s.expireAndWin() },
			101_000 * ms, 110_200 * ms,
			RoleChange{Cause: LeaderLost, Rule: "race.acquire", LagBytes: 100, Phases: Phases{9000, 5, 25, 170}},
			1,
		},
		"switchover": {
			func(s *scene) { s.handOver(request) }, 100_000 * ms, 100_300 * ms,
			RoleChange{Cause: Switchover, Rule: "lease.adopt", Requester: "alice", Lossless: true, Phases: Phases{0, 200, 10, 90}},
			0,
		},
		"manual failover from a live leader": {
			func(s *scene) { s.handOver(election.FailoverRequest{Candidate: "a", Requester: "bob"}) }, 0, 100_300 * ms,
			RoleChange{Cause: ManualFailover, Rule: "lease.adopt", Requester: "bob", Lossless: true, Phases: Phases{0, 190, 10, 90}},
			0,
		},
		"leader is lost during a switchover": {
			func(s *scene) { s.v.Store.Cluster.Failover = request; s.expireAndWin() }, 101_000 * ms, 110_200 * ms,
			RoleChange{Cause: LeaderLost, Rule: "race.acquire", LagBytes: 100, Phases: Phases{9000, 5, 25, 170}},
			1,
		},
		"agent is stopped": {
			func(s *scene) { s.releaseAndWin(2000, "agent stopped") }, 100_000 * ms, 100_300 * ms,
			RoleChange{Cause: LeaderStopped, Rule: "race.acquire", Lossless: true, Phases: Phases{0, 200, 10, 90}},
			0,
		},
		"server crashes": {
			func(s *scene) { s.releaseAndWin(0, "server down") }, 100_000 * ms, 100_300 * ms,
			RoleChange{Cause: LeaderResigned, Detail: "server down", Rule: "race.acquire", Phases: Phases{10, 190, 10, 90}},
			0,
		},
		"quorum failover": {
			func(s *scene) {
				s.v.Policy.Sync.FailoverTimeout = 500 * ms
				s.v.LeaderHeartbeat = election.LeaderHeartbeat{Revision: 5, LastResponseAt: 99_900 * ms, Missed: 9}
				s.decide(100_500*ms, "freeze.freeze")
				s.decide(100_540*ms, "freeze.vote")
				s.decide(100_550*ms, "freeze.acquire", election.QuorumFailover{})
				s.lead(100_560*ms, 1000)
			}, 100_000 * ms, 100_900 * ms,
			RoleChange{Cause: LeaderLost, Rule: "freeze.acquire", Phases: Phases{500, 50, 10, 340}},
			0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			c.play(s)
			s.decide(c.end, "leader.steady")
			if len(s.changes) != 1 || len(s.lost) != c.lost {
				t.Fatalf("got %d changes and lost leaders %q", len(s.changes), s.lost)
			}
			got := <-s.changes
			got.measure(c.lastCommit, c.end)
			c.want.Epoch, c.want.From, c.want.To, c.want.FromTimeline = 2, "b", "a", 2
			if a, b := encode(t, got.RoleChange), encode(t, c.want); a != b {
				t.Errorf("got  %s\nwant %s", a, b)
			}
		})
	}
}

func TestTracker_NoChangeUnlessLocalMemberReplacesAnother(t *testing.T) {
	s := newScene()
	s.expire(110_000 * ms)
	s.decide(110_000*ms, "race.yield")
	if got := s.OutageSince(); got != 100_000*ms {
		t.Errorf("the outage began at %s", got)
	}
	c := &s.v.Store.Cluster
	c.Leader = election.Leader{Present: true, Name: "c", ModRevision: 20}
	c.Members = []election.Member{{Name: "c", State: election.StateRunning}}
	if s.decide(110_100*ms, "member.follow"); len(s.changes) != 0 || s.OutageSince() != 0 {
		t.Errorf("after c has won: %d changes, outage since %s", len(s.changes), s.OutageSince())
	}

	s = &scene{Tracker: NewTracker()}
	s.v.Self.Name, s.v.Store.Cluster.LeaderEpoch.Holder = "a", "a"
	s.decide(1000*ms, "race.acquire", election.AcquireLeader{})
	if s.lead(1010*ms, 1); len(s.changes) != 0 {
		t.Error("a leader that resumed was recorded as a role change")
	}
}

func TestTracker_DoesNotBlockWithoutRecorder(t *testing.T) {
	tracker := NewTracker()
	for range cap(tracker.changes) + 1 {
		s := newScene()
		s.changes = tracker.changes
		s.expireAndWin()
	}
	if len(tracker.changes) != cap(tracker.changes) {
		t.Errorf("%d changes are queued", len(tracker.changes))
	}
}

// After a cold boot, etcd still has the keys of the old leader.
func TestTracker_ColdBootIsABound(t *testing.T) {
	for lastCommit, want := range map[election.Instant]string{-9800 * ms: "at most 2m0s", 0: "at least 10.2s"} {
		s := newScene()
		s.Tracker, s.v.Local.Streaming = NewTracker(), false
		s.decide(100_000*ms, "member.steady")
		s.expireAndWin()
		got := <-s.changes
		if got.measure(lastCommit, 110_200*ms); got.OutageText() != want {
			t.Errorf("got %q, want %q", got.OutageText(), want)
		}
	}
}

func TestTracker_NamesExistingSlots(t *testing.T) {
	s := newScene()
	s.v.Local.Slots, s.v.Store.Cluster.Status.UnmanagedSlots = []pgstate.Slot{{Name: "copied"}}, []string{"published"}
	s.expireAndWin()
	if got := <-s.changes; !got.HadSlot("copied") || !got.HadSlot("published") || got.HadSlot("later") {
		t.Errorf("got %q", got.Slots)
	}
}
