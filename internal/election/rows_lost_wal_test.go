package election

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// recovered returns the View of a, the last leader, whose server has just restarted as a standby after a power cut. Its
// key is still present.
func recovered() View {
	v := syncLeader()
	v.LeaderLease, v.Fencer, v.Lease = LeaderLease{}, Fencer{Alive: true}, leaseOf("a")+100
	v.Local.Role, v.Local.Signal, v.Local.Since, v.Local.Restarted = pgstate.RoleStandby, true, testNow-time.Second, true
	v.Local.Walsenders = nil
	confirm(&v, 90)
	v.Probes = Probes{StartedAt: testNow - 120*time.Millisecond, DoneAt: testNow - 100*time.Millisecond}
	return v
}

func unregister(v *View, name string) {
	c := &v.Store.Cluster
	c.Members = slices.DeleteFunc(slices.Clone(c.Members), func(m Member) bool { return m.Name == name })
}

func restartedVote(name string, lsn pgstate.LSN) Vote {
	vote := voteOf(name, lsn)
	vote.Restarted = true
	return vote
}

func lastLeaderRows() []row {
	// vacantWith lets the key expire. The voters b and c respond with these positions, or not at all if one is zero.
	vacantWith := func(b, c pgstate.LSN, more ...func(*View)) func(*View) {
		return func(v *View) {
			expireLeader(v)
			setProbe(v, "b", func(p *Probe) { p.LSN, p.Responded = b, b != 0 })
			setProbe(v, "c", func(p *Probe) { p.LSN, p.Responded = c, c != 0 })
			for _, f := range more {
				f(v)
			}
		}
	}
	waited := func(v *View) { v.Local.Since = testNow - testTTL }
	recoveredSlowly := func(v *View) { v.Store.SeenAt = testNow - testTTL }
	absent := func(v *View) { unregister(v, "c") }
	acquires := func(unchecked pgstate.Timeline) []Action {
		return []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
			Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: recovered().Lease,
			StatusRevision: statusRev, Unchecked: unchecked,
		}}}
	}
	is := func(name string, rule RuleID, problem bool, with func(*View), want ...Action) row {
		return row{name: name, view: recovered(), rule: rule, problem: problem, with: with, want: want}
	}
	return []row{
		is("no voter has more WAL than the last leader", "race.acquire", false, vacantWith(100, 90), acquires(0)...),
		is("a voter has WAL that the last leader lost", "race.lost_wal", true, vacantWith(101, 0)),
		is("lost WAL is not waited out", "race.lost_wal", true, vacantWith(101, 0, waited)),
		is("a voter is silent", "race.wait_voters", false, vacantWith(100, 0)),
		is("a voter may have only part of a record", "race.wait_voters", false, vacantWith(100, 8192)),
		is("a voter stays silent", "race.acquire", false, vacantWith(100, 0, waited), acquires(1)...),
		is("a voter was absent during the recovery", "race.acquire", false, vacantWith(100, 0, recoveredSlowly, absent),
			acquires(1)...),
		is("a registered voter misses a probe", "race.wait_voters", false, vacantWith(100, 0, recoveredSlowly)),
		is("the host has just booted", "race.wait_voters", false, vacantWith(100, 0, absent, func(v *View) {
			v.Store.SeenAt = testNow - 2*time.Second
		})),
		is("the voters were waived", "race.acquire", false, vacantWith(0, 0, func(v *View) {
			s := syncOf()
			s.Waiver = WaiverRequest
			publish(v, s)
		}), acquires(1)...),
		is("a voter is recovering more WAL", "race.wait_voters", false, vacantWith(100, 0, waited, func(v *View) {
			setProbe(v, "c", func(p *Probe) { p.Pending = PendingCandidate{Expected: true, LSN: 101} })
		})),
		is("the last leader is below its published position", "race.not_eligible", true, vacantWith(90, 90, func(v *View) {
			v.Store.Cluster.Status = Status{Optime: 101, ModRevision: leaderRev + 1}
		})),
		is("the last leader is below the start of its epoch", "race.not_eligible", true, vacantWith(90, 90, func(v *View) {
			r := &v.Store.Cluster.LeaderEpoch
			r.ParentTimeline, r.NextTimeline, r.LSN = 1, 2, 101
		})),
		is("the epoch began on a page boundary", "race.lost_wal", true, vacantWith(100, 101, func(v *View) {
			r := &v.Store.Cluster.LeaderEpoch
			r.ParentTimeline, r.NextTimeline, r.LSN = 1, 2, 8192
			publish(v, syncOf(inheriting(2, "a", "c"), setOf(1, "b")))
		})),
		is("the last leader has more WAL than its restarted voters", "freeze.acquire_for_voters", false,
			func(v *View) { cast(v, restartedVote("b", 95), voteOf("c", 90)) },
			QuorumFailover{
				LeaderEpoch: acquires(0)[0].(AcquireLeader).LeaderEpoch, Over: leaderRev,
				Votes: []Vote{restartedVote("b", 95), voteOf("c", 90)},
				Sync: SyncState{Leader: "a", QuorumConfig: &QuorumConfig{
					Epoch: 2, LeaderData: dataOf("a"), Sets: []VoterSet{inheriting(2, "b", "c"), setOf(1, "b", "c")},
				}},
			}),
		is("voters that have not restarted need no help", "member.unowned_leader_key", true,
			func(v *View) { cast(v, voteOf("b", 95), voteOf("c", 90)) }),
	}
}

func restartedVoterRows() []row {
	restarted := func(more func(*View)) func(*View) {
		return func(v *View) {
			v.Store.Cluster.Votes[1].Restarted = true
			v.Local.Freeze.Since, v.Store.ArrivedAt = testNow-time.Second, testNow-2*time.Second
			v.Probes = Probes{StartedAt: testNow - 120*time.Millisecond, DoneAt: testNow - 100*time.Millisecond}
			more(v)
		}
	}
	waited := func(v *View) { v.Local.Freeze.Since = testNow - testTTL }
	absent := func(more func(*View)) func(*View) {
		return func(v *View) {
			unregister(v, "a")
			v.LeaderHeartbeat.LastResponseAt, v.Store.ArrivedAt = testNow-testTTL, testNow-testTTL
			more(v)
		}
	}
	won := wonFailover(leaderRev, voteOf("b", 100), restartedVote("c", 90))
	failover := won[0].(QuorumFailover)
	failover.LeaderEpoch.Unproven = 1
	wonUnproven := []Action{failover}
	is := func(name string, with func(*View), want []Action) row {
		r := row{name: name, view: winner(), rule: "freeze.acquire", with: restarted(with), want: want}
		if want == nil {
			r.rule, r.problem = "freeze.wait_last_leader", true
		}
		return r
	}
	return []row{
		is("a voter has restarted", func(*View) {}, nil),
		is("the last leader has more WAL", func(v *View) { setProbe(v, "a", func(p *Probe) { p.LSN = 101 }) }, nil),
		is("the last leader has no more WAL", func(v *View) { setProbe(v, "a", func(*Probe) {}) }, won),
		is("the last leader stays silent", waited, wonUnproven),
		is("the last leader was absent while the voters started", absent(func(*View) {}), wonUnproven),
		is("the last leader is registered", absent(func(v *View) { v.Store.Cluster.Members = winner().Store.Cluster.Members }), nil),
		is("the last leader may have booted with a voter", absent(func(v *View) { v.Store.ArrivedAt = testNow }), nil),
		is("the last leader may have waited for the store", absent(func(v *View) { v.Store.FailingAt = testNow - 1 }), nil),
		is("the last leader has just left", absent(func(v *View) { v.LeaderHeartbeat.LastResponseAt = testNow - time.Second }), nil),
		is("the workload crashes every primary", func(v *View) {
			v.Store.Cluster.Votes[1].Restarted, v.Policy.FailoverBackoff = false, time.Minute
			expireLeader(v)
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "a", ModRevision: storeRev}
			setMember(v, "a", func(m *Member) { m.CrashLoop = true })
			setMember(v, "c", func(m *Member) { m.CrashLoop = true })
		}, nil),
		is("the last leader is still recovering", func(v *View) {
			waited(v)
			setProbe(v, "a", func(p *Probe) { *p = Probe{Name: "a", Pending: PendingCandidate{Expected: true}} })
		}, nil),
	}
}

// successorLost returns the View of a, whose successor b was elected at the given position and then lost. Only c voted.
func successorLost(elected pgstate.LSN) View {
	v := recovered()
	expireLeader(&v)
	r := &v.Store.Cluster.LeaderEpoch
	r.Holder, r.ParentTimeline, r.NextTimeline, r.LSN = "b", 1, 2, elected
	s := wonSync()
	s.QuorumConfig.Epoch = 1
	publish(&v, s)
	cast(&v, voteOf("c", 50))
	return v
}

// unchecked returns the View of b, which has WAL beyond the point at which a has continued without its position.
func unchecked() View {
	v := downStandby()
	v.Store.Cluster.LeaderEpoch.Unchecked = 1
	v.Local.Divergence, v.Local.DivergenceFor, v.Local.LostBytes = DivergenceRewind, leaderRev, 10
	return v
}

func lostWALRows() []row {
	return []row{
		{
			name: "a complete copy ends the wait for a lost successor", view: successorLost(90), rule: "freeze.acquire_for_voters",
			want: []Action{QuorumFailover{
				LeaderEpoch: LeaderEpoch{
					Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 3, LSN: 100, Lease: recovered().Lease,
					StatusRevision: statusRev,
				},
				Votes: []Vote{voteOf("c", 50)},
				Sync: SyncState{Leader: "a", QuorumConfig: &QuorumConfig{
					Epoch: 2, LeaderData: dataOf("a"),
					Sets: []VoterSet{inheriting(2, "b", "c"), inheriting(1, "c"), setOf(1, "c")},
				}},
			}},
		},
		{
			name: "a voter that lags too far still proves the vacancy", view: syncVoter(), rule: "race.not_eligible",
			problem: true, want: []Action{CheckLease{Lease: leaseOf("a")}},
			with: func(v *View) {
				expireLeader(v)
				v.Store.Vacancy.LeaseExpired, v.Store.Cluster.Status.Optime = pgstate.Unknown, 1<<30
			},
		},
		{name: "an incomplete copy does not", view: successorLost(101), rule: "race.not_eligible", problem: true},
		{
			name: "a crashed leader is not restarted in place", view: syncLeader(), rule: "leader.compare_wal", problem: true,
			with: func(v *View) {
				v.Local.Server, v.Local.CleanShutdown = ServerDown, pgstate.No
				setMember(v, "c", func(m *Member) { m.State = StateStarting })
			},
			want: []Action{ReleaseLeader{Why: "server down"}},
		},
		{
			name: "a former primary is not promoted under its old key", view: syncLeader(), rule: "leader.compare_wal",
			problem: true, want: []Action{stopAndRelease()},
			with: func(v *View) {
				v.Local.Role, v.Local.Signal, v.Store.Cluster.LeaderEpoch.NextTimeline = pgstate.RoleStandby, true, 2
			},
		},
		{name: "WAL that the leader lost is kept", view: unchecked(), rule: "member.keep_lost_wal", problem: true},
		{
			name: "it serves no reads", view: unchecked(), rule: "member.keep_lost_wal", problem: true,
			with: func(v *View) { v.Local.Server, v.Local.Role = ServerRunning, pgstate.RoleStandby },
			want: []Action{StopServer{Fast: true}},
		},
	}
}

func TestGuard_RejectsTrustInDamagedWAL(t *testing.T) {
	crashed := syncLeader()
	crashed.Local.Server, crashed.Local.CleanShutdown = ServerDown, pgstate.No
	behind := recovered()
	expireLeader(&behind)
	cast(&behind, voteOf("b", 101))
	doubtful := winner()
	doubtful.Store.Cluster.Votes[1].Restarted = true
	incomplete := successorLost(101)
	for want, c := range map[string]struct {
		view   View
		action Action
	}{
		"was not compared":            {crashed, StartPrimary{}},
		"wrote and has lost":          {behind, acquire(&behind)},
		"relies on a restarted voter": {doubtful, quorumFailover(&doubtful, doubtful.CountVotes())},
		"quorum of every":             {incomplete, quorumFailover(&incomplete, incomplete.CountVotes())},
		"a quorum may have confirmed": {unchecked(), Rewind{Source: "a", ConnURL: urlOf("a")}},
	} {
		if got := Violation(c.view, Plan{Actions: []Action{c.action}}); !strings.Contains(got, want) {
			t.Errorf("got %q, want it to contain %q", got, want)
		}
	}
}

func TestCrashes_CountAcrossEpochsOfSynchronousCluster(t *testing.T) {
	cluster := syncLeader().Store.Cluster
	var crashes Crashes
	for n := 1; n <= crashLoopElections; n++ {
		cluster.LeaderEpoch.Epoch++
		now := testNow + time.Duration(n)*time.Second
		crashes = crashes.With(now, &cluster, "a", true)
		if got := crashes.LedInCrashLoop(now); got != (n == crashLoopElections) {
			t.Errorf("after %d crashes: got crash loop %t", n, got)
		}
	}
}

func TestWaiver_NotReplayedByRollback(t *testing.T) {
	v := syncLeader()
	v.Store.Cluster.Sync.Waiver = WaiverRequest
	if v.waiver() != WaiverRequest {
		t.Fatal("the waiver does not apply")
	}
	v.Store.Rollback = Rollback{At: testNow, Revision: storeRev}
	if got := v.waiver(); got != "" {
		t.Errorf("got waiver %q from a restored store", got)
	}
}

func TestUncheckedTimeline_EndsWithChoiceOfHistory(t *testing.T) {
	for name, c := range map[string]struct {
		local  pgstate.Timeline
		manual bool
		want   pgstate.Timeline
	}{
		"a later leader keeps it":    {6, false, 5},
		"the votes end the timeline": {5, false, 0},
		"an older timeline leads":    {4, false, 0},
		"a manual failover":          {6, true, 0},
	} {
		v := vacant()
		if v.Local.Timeline = c.local; c.manual {
			v.Store.Cluster.Failover.Candidate = v.Self.Name
		}
		if got := uncheckedTimeline(&v, LeaderEpoch{Holder: "a", Unchecked: 5}); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
