package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func leaderRow(rule RuleID, name string, want Action, with ...func(*View)) row {
	r := row{name: name, view: healthyLeader(), rule: rule, problem: want != nil, with: func(v *View) {
		for _, f := range with {
			f(v)
		}
	}}
	if want != nil {
		r.want = []Action{want}
	}
	return r
}

func withStandbys(change func(*Member)) func(*View) {
	return func(v *View) { setMember(v, "b", change); setMember(v, "c", change) }
}

func stalled(kind StallKind, d time.Duration) func(*View) {
	return func(v *View) {
		v.Policy.StallTimeout = 15 * time.Second
		v.Local.Stall = Stall{Kind: kind, Since: testNow - d, CheckedAt: testNow, Detail: "blocked"}
		v.Local.DiskTests = DiskTests{Since: testNow - d + StallNotice, Last: testNow}
	}
}

func stallRows() []row {
	leader, standbys := leaderRow, withStandbys
	paused := func(v *View) { v.Policy.Pause = true }
	disksWorkFor := func(d time.Duration) func(*View) {
		return func(v *View) {
			standbys(func(m *Member) { m.DiskWorks = true })(v)
			v.Store.WorkingDisks = workingDisksAfter(nil, &v.Store.Cluster, testNow-d)
		}
	}
	disksWork := disksWorkFor(StallNotice)
	failovers := func(n int) func(*View) {
		return func(v *View) {
			v.Policy.FailoverBackoff = time.Minute
			v.Backoff = FailoverBackoff{Count: n, At: testNow}
		}
	}
	resigns := Resign{Why: "blocked, without progress for 15s"}
	stays := func(name string, with ...func(*View)) row {
		r := leader("leader.stalled", name, nil, with...)
		r.problem = true
		return r
	}
	return append(hangRows(), []row{
		leader("leader.steady", "a short stall", nil, stalled(StallDisk, StallNotice-1), disksWork),
		stays("the timeout has not passed", stalled(StallDisk, 14*time.Second), disksWork),
		stays("the check is delayed", stalled(StallDisk, time.Minute), disksWork,
			func(v *View) { v.Local.Stall.CheckedAt = v.Local.Stall.Since + StallNotice }),
		stays("the standbys are stalled too", stalled(StallDisk, time.Minute)),
		stays("the standbys have just recovered", stalled(StallDisk, time.Minute), disksWorkFor(StallNotice-1)),
		stays("a failover will soon be possible", stalled(StallProcess, time.Minute), disksWorkFor(0)),
		stays("the process may wait for a disk", stalled(StallProcess, time.Minute),
			func(v *View) { v.Local.DiskTests.Last = testNow - StallNotice }),
		stays("its own disk has just recovered", stalled(StallProcess, time.Minute),
			func(v *View) { v.Local.DiskTests = DiskTests{}.With(0, testNow-time.Minute).With(1, testNow) }),
		stays("failovers repeat", stalled(StallDisk, 29*time.Second), disksWork, failovers(2)),
		leader("leader.resign", "one failover", resigns, stalled(StallDisk, 15*time.Second), disksWork, failovers(1)),
		leader("leader.resign", "the backoff is bounded", Resign{Why: "blocked, without progress for 1m0s"},
			stalled(StallDisk, time.Minute), disksWork, failovers(100)),
		stays("stalled while paused", stalled(StallProcess, time.Minute), disksWork, paused),
		stays("the timeout is off", stalled(StallProcess, time.Minute), disksWork, func(v *View) { v.Policy.StallTimeout = 0 }),
		stays("stalled without an eligible standby", stalled(StallDisk, time.Minute), disksWork,
			standbys(func(m *Member) { m.Tags.NoFailover = true })),
		leader("leader.restart_stalled", "no standby can take over", StopServer{Stalled: true}, stalled(StallProcess, time.Minute)),
		leader("leader.restart_stalled", "it does not respond either", StopServer{Stalled: true}, stalled(StallProcess, time.Minute),
			func(v *View) { v.Local.Server = ServerUnresponsive }),
		leader("leader.resign", "a standby's disk works", resigns, stalled(StallDisk, 15*time.Second), disksWork),
		leader("leader.resign", "a job is blocked too", resigns, stalled(StallDisk, 15*time.Second), disksWork,
			func(v *View) { v.Job.Kind = JobHandOver }),
		leader("leader.resign", "a manual failover is blocked", Resign{Why: "blocked, without progress for 5s"},
			stalled(StallDisk, StallNotice), func(v *View) {
				v.Job.Kind, v.Store.Cluster.Failover = JobHandOver, FailoverRequest{Candidate: "b", ModRevision: 500}
			}),
		leader("leader.resign", "the server cannot be restarted", resigns, stalled(StallDisk, 15*time.Second), disksWork,
			func(v *View) { v.Local.Server, v.Local.Role = ServerDown, pgstate.RoleUnknown }),
		leader("leader.resign", "the standbys run Patroni", resigns, stalled(StallDisk, 15*time.Second),
			standbys(func(m *Member) { m.PghaVersion = "" })),
		leader("leader.resign", "the server is not started again", Resign{Why: "earlier"}, func(v *View) {
			v.Local.Server, v.Local.Resigned = ServerDown, Resignation{Revision: v.LeaderLease.Revision, Why: "earlier"}
		}),
		{
			name: "this member has just resigned", view: vacant(), rule: "race.not_eligible", problem: true, contains: "stalled",
			with: func(v *View) {
				v.Local.Resigned, v.Store.Cluster.LeaderEpoch.Holder = Resignation{Revision: 1, At: testNow}, "b"
			},
		},
	}...)
}

// hangRows varies a synchronous leader whose server has been idle for three fifths of the stall timeout.
func hangRows() []row {
	hung := func(name string, want Action, change func(*View)) row {
		r := row{name: name, view: syncLeader(), rule: "leader.stalled", problem: true, with: func(v *View) {
			stalled(StallProcess, 9*time.Second)(v)
			v.Local.Stall.Idle, v.Local.DiskTests.Since = 9*time.Second, testNow-StallNotice
			withStandbys(func(m *Member) { m.DiskWorks = true })(v)
			v.Store.WorkingDisks = workingDisksAfter(nil, &v.Store.Cluster, testNow-time.Second)
			change(v)
		}}
		if want != nil {
			r.rule, r.want = "leader.resign", []Action{want}
		}
		return r
	}
	return []row{
		hung("the server hangs", Resign{Why: "blocked, without progress for 9s"}, func(*View) {}),
		hung("a process was active", nil, func(v *View) { v.Local.Stall.Idle-- }),
		hung("its own disk is untested", nil, func(v *View) { v.Local.DiskTests = DiskTests{} }),
		hung("its own disk was stalled until recently", nil, func(v *View) { v.Local.DiskTests.Since++ }),
		hung("no standby's disk works", nil, func(v *View) { v.Store.WorkingDisks = nil }),
		hung("hung without quorum failovers", nil, func(v *View) { v.Policy.Sync.TimeOnly = true }),
		hung("hung while paused", nil, func(v *View) { v.Policy.Pause = true }),
		hung("hung without a timeout", nil, func(v *View) { v.Policy.StallTimeout = 0 }),
		hung("hangs repeat", nil, func(v *View) {
			v.Policy.FailoverBackoff, v.Backoff = time.Minute, FailoverBackoff{Count: 2, At: testNow}
		}),
	}
}

func stalledLeader() View {
	v := healthyLeader()
	stalled(StallDisk, time.Minute)(&v)
	return v
}
