package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// pendingRows covers races against a member that could lead soon. In the basic case all processes were suspended for
// longer than the TTL, and the fencer has just killed the last leader's server, which has more WAL than the others.
func pendingRows() []row {
	with := func(s PendingCandidate, more func(*View)) func(*View) {
		return func(v *View) {
			setProbe(v, "a", func(p *Probe) { *p = Probe{Name: "a", Pending: s} })
			if more != nil {
				more(v)
			}
		}
	}
	waits := func(name, contains string, s PendingCandidate, more func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.wait_better", contains: contains, with: with(s, more), wake: raceRetry}
	}
	leads := func(name string, s PendingCandidate, more func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.acquire", want: acquiredByB(), with: with(s, more)}
	}
	ahead := PendingCandidate{Expected: true, Timeline: 1, LSN: 170}
	since := func(d time.Duration) func(*View) { return func(v *View) { v.Store.Vacancy.Since = testNow - d } }
	shutDown := func(end pgstate.LSN) func(*View) {
		return func(v *View) {
			v.Store.Vacancy.Revision, v.Store.Vacancy.Lease = 0, 0
			v.Store.Cluster.Release = Release{Name: "a", LeaderRevision: leaderRev, ModRevision: 1000, Checkpoint: end, Timeline: 1}
		}
	}
	preferred := func(p Probe, vacantFor time.Duration) func(*View) {
		return func(v *View) {
			setMember(v, "c", func(m *Member) { m.Tags.FailoverPriority = 2 })
			setProbe(v, "c", func(old *Probe) { p.Name = "c"; *old = p })
			v.Store.Vacancy.Since = testNow - vacantFor
		}
	}
	leaseReplaced := func(ago, vacantFor time.Duration) func(*View) {
		return func(v *View) { v.LeaseReplacedAt, v.Store.Vacancy.Since = testNow-ago, testNow-vacantFor }
	}
	late := Probe{Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 90, Priority: 2, WatchdogFailed: true}
	behind := Probe{Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 90, Priority: 2}
	behindAfterShutdown := func(vacantFor time.Duration) func(*View) {
		return func(v *View) { shutDown(100)(v); preferred(behind, vacantFor)(v) }
	}
	silent := func(vacantFor time.Duration, change func(*View, *Member)) func(*View) {
		return func(v *View) {
			c := v.Store.Cluster.member("c")
			c.State = StateRunning
			change(v, c)
			v.Probes.Responses, v.Store.Vacancy.Since = []Probe{{Name: "c"}}, testNow-vacantFor
		}
	}
	unchanged := func(*View, *Member) {}
	return []row{
		waits("a standby missed the probe", "c has not reported its WAL position", PendingCandidate{},
			silent(testTTL-time.Second, unchanged)),
		waits("a standby missed the probe after a crashed leader released the key", "c has not reported its WAL position",
			PendingCandidate{}, silent(time.Second, func(v *View, _ *Member) { shutDown(0)(v); v.Store.Vacancy.Revision = leaderRev })),
		leads("a standby missed the probes for the ttl", PendingCandidate{}, silent(testTTL, unchanged)),
		leads("a standby missed the probe but cannot have more WAL", PendingCandidate{},
			silent(time.Second, func(v *View, _ *Member) { shutDown(100)(v) })),
		leads("a standby that may not lead missed the probe", PendingCandidate{},
			silent(time.Second, func(_ *View, c *Member) { c.Tags.NoFailover = true })),
		waits("a member with a higher priority is still receiving the shutdown checkpoint",
			"c has a higher failover_priority", PendingCandidate{}, behindAfterShutdown(yieldTimeout/2)),
		leads("a member with a higher priority lacks the shutdown checkpoint for a second", PendingCandidate{},
			behindAfterShutdown(yieldTimeout)),
		leads("a member with a higher priority is behind after a crash", PendingCandidate{},
			preferred(behind, yieldTimeout/2)),
		waits("a member with a higher priority has not responded yet", "c has a higher failover_priority",
			PendingCandidate{}, preferred(Probe{}, yieldTimeout/2)),
		waits("a member with a higher priority has not yet established that it has all WAL",
			"c has a higher failover_priority", PendingCandidate{}, preferred(late, yieldTimeout/2)),
		leads("a member with a higher priority is unresponsive for the ttl", PendingCandidate{},
			preferred(Probe{}, testTTL)),
		waits("the last leader has more WAL and is starting", "a has 70 more bytes", ahead, nil),
		waits("the last leader's WAL position is not known yet", "not known yet",
			PendingCandidate{Expected: true, Timeline: 1}, nil),
		waits("a member on a later timeline is starting", "timeline 2",
			PendingCandidate{Expected: true, Timeline: 2, LSN: 90}, nil),
		waits("a member with more WAL is slow", "a has 70 more bytes", ahead, since(testTTL-time.Second)),
		leads("the wait for a member with more WAL ends after the ttl", ahead, since(testTTL)),
		leads("a starting member has no more WAL than this one",
			PendingCandidate{Expected: true, Timeline: 1, LSN: 100}, nil),
		leads("a starting member is on an older timeline", PendingCandidate{Expected: true, LSN: 170}, nil),
		waits("all leases expired and the last leader has not reported yet", "not responding yet",
			PendingCandidate{}, leaseReplaced(testTTL-time.Second, testTTL-time.Second)),
		leads("the wait after all leases expired ends after the ttl", PendingCandidate{},
			leaseReplaced(testTTL, testTTL)),
		leads("this member's lease expired long before the leader's", PendingCandidate{},
			leaseReplaced(testTTL+2*time.Second, time.Second)),
		leads("no wait for a member that cannot lead soon", PendingCandidate{}, nil),
		leads("no wait for a leader that released the key", ahead, func(v *View) {
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: leaderRev + 5}
		}),
		waits("a leader that shut down with more WAL is back after cluster-wide maintenance", "a has 70 more bytes",
			ahead, shutDown(170)),
		waits("a leader that shut down with more WAL is not back yet", "not responding yet", PendingCandidate{},
			shutDown(170)),
		leads("the wait for a leader that shut down with more WAL ends after the ttl", PendingCandidate{},
			func(v *View) { shutDown(170)(v); since(testTTL)(v) }),
		leads("no wait for a leader whose shutdown this member observed", PendingCandidate{}, func(v *View) {
			shutDown(170)(v)
			v.Store.Vacancy.Revision = leaderRev
		}),
		waits("a leader that was killed during its shutdown is not back yet", "not responding yet", PendingCandidate{},
			shutDown(0)),
		waits("a leader that was killed during its shutdown is in crash recovery", "a has 70 more bytes", ahead, shutDown(0)),
		waits("a leader whose key expired before this agent started is not back yet", "not responding yet",
			PendingCandidate{}, func(v *View) { v.Store.Vacancy.Revision = 0 }),
		waits("a leader that released an abandoned key missed the probe", "not responding yet", PendingCandidate{},
			func(v *View) {
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: 1000, Reason: ReasonAbandoned}
			}),
		waits("a standby with more WAL is slow after a crashed leader released the key", "c has 70 more bytes", ahead,
			func(v *View) {
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: 1000}
				setProbe(v, "c", func(p *Probe) { *p = Probe{Name: "c", Pending: ahead} })
			}),
		leads("the wait for a leader that was killed ends after the ttl", PendingCandidate{},
			func(v *View) { shutDown(0)(v); since(testTTL)(v) }),
		leads("no wait for a crashed leader after the store's history was compacted", PendingCandidate{},
			func(v *View) { shutDown(0)(v); v.Store.LastLeader = "a" }),
		leads("no wait for a leader that shut down with no more WAL", PendingCandidate{}, shutDown(100)),
		waits("a long store outage does not count toward the wait", "a has 70 more bytes", ahead, func(v *View) {
			since(10 * testTTL)(v)
			v.Local.Since = testNow - time.Second
		}),
		leads("a manual failover to this member does not wait", ahead, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
		}),
		leads("no wait for a leader that was requested to step down", ahead, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Leader: "a", ModRevision: 90}
		}),
	}
}

func TestPendingCandidacy_ReportsEndOfWAL(t *testing.T) {
	down := func(v *View) { v.Local.Server, v.Local.WALEnd = ServerDown, 170 }
	want := PendingCandidate{Expected: true, Timeline: 1, LSN: 170}
	for _, tc := range []struct {
		name string
		with func(*View)
		want PendingCandidate
	}{
		{"a stopped server", down, want},
		{"a starting server", func(v *View) { down(v); v.Local.Server = ServerStarting }, want},
		{"a standby that is replaying WAL", func(v *View) { v.Local.LSN, v.Local.WALEnd = 0, 170 }, want},
		{"without the store", func(v *View) { down(v); v.Store.FreshAt = testNow - testTTL }, PendingCandidate{true, 1, 170}},
		{"a standby without a lease", func(v *View) { v.Lease = 0 }, PendingCandidate{true, 1, 100}},
		{"a standby that could lead now", func(*View) {}, PendingCandidate{true, 1, 100}},
		{"a standby that follows a leader", func(v *View) { *v = healthyStandby() }, PendingCandidate{}},
		{"the last leader's unresponsive server", func(v *View) {
			v.Local.Server, v.Store.Cluster.LeaderEpoch.Holder = ServerUnresponsive, v.Self.Name
		}, PendingCandidate{true, 1, 0}},
		{"an unresponsive server", func(v *View) { down(v); v.Local.Server = ServerUnresponsive }, PendingCandidate{}},
		{"a server that fails to start", func(v *View) { down(v); v.Results = []JobResult{failed(JobStart, ClassEnv, 1, time.Second)} }, PendingCandidate{}},
		{"tagged nofailover", func(v *View) { down(v); v.Self.Tags.NoFailover = true }, PendingCandidate{}},
		{"a paused cluster", func(v *View) { down(v); v.Policy.Pause = true }, PendingCandidate{}},
		{"a stopping agent", func(v *View) { down(v); v.Stopping = true }, PendingCandidate{}},
		{"a directory without a cluster", func(v *View) { down(v); v.Local.Data = DataPartial }, PendingCandidate{}},
	} {
		v := vacant()
		tc.with(&v)
		if got := PendingCandidacy(v); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}
