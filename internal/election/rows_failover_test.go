package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// hung returns the View of leader a with an unresponsive server and an operator's request for candidate b.
func hung(leader string) View {
	v := requestSwitchover("b")
	v.Store.Cluster.Failover.Leader = leader
	v.Local.Server, v.Local.Since, v.Local.Walsenders = ServerUnresponsive, testNow-20*time.Second, nil
	v.Probes = Probes{
		StartedAt: testNow - 400*time.Millisecond, DoneAt: testNow - 100*time.Millisecond,
		Responses: []Probe{
			{Name: "b", Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 100, Priority: 1},
			{Name: "c", Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 100, Priority: 1},
		},
	}
	return v
}

// hungSync is like hung for a synchronous cluster whose voters are running.
func hungSync(leader string) View {
	v := syncLeader()
	h := hung(leader)
	v.Store.Cluster.Failover, v.Store.FailoverAt, v.Probes = h.Store.Cluster.Failover, h.Store.FailoverAt, h.Probes
	v.Local.Server, v.Local.Since, v.Local.Walsenders = ServerUnresponsive, testNow-20*time.Second, nil
	return v
}

func failoverRows() []row {
	immediate, clean := []Action{StopServer{ReleaseAfter: true}}, []Action{StopServer{Fast: true, ReleaseAfter: true}}
	starting := func(v *View) { v.Local.Server = ServerStarting }
	restart := func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} }
	late := func(v *View) { v.Store.FailoverAt = testNow - 11*time.Second }
	rows := []row{
		{name: "an unresponsive leader steps down", view: hung(""), rule: "failover.stop_server", problem: true, want: clean, contains: "20s"},
		{
			name: "a leader in recovery steps down (row H-075)", view: hung(""), rule: "failover.stop_server",
			problem: true, want: immediate, with: starting,
		},
		{
			name: "a paused, unresponsive leader steps down", view: hung(""), rule: "failover.stop_server",
			problem: true, want: clean,
			with: func(v *View) { v.Policy.Pause = true },
		},
		{
			name: "the operator accepts any lag of the candidate", view: hung(""), rule: "failover.stop_server",
			problem: true, want: clean,
			with: func(v *View) { v.Policy.MaximumLag = 1; setProbe(v, "b", func(p *Probe) { p.LSN = 50 }) },
		},
		{
			name: "a fulfilled request causes no failover", view: hung(""), rule: "leader.unresponsive", problem: true,
			with: func(v *View) { v.Store.Cluster.Failover = FailoverRequest{Candidate: "a", ModRevision: leaderRev - 1} },
		},
		{
			name: "the candidate is probed first", view: hung(""), rule: "failover.probe_candidate", problem: true,
			want: []Action{ProbePeers{}},
			with: func(v *View) { v.Probes = Probes{} },
		},
		{
			name: "a response from before the request does not count", view: hung(""), rule: "failover.probe_candidate",
			problem: true, want: []Action{ProbePeers{}},
			with: func(v *View) { v.Store.FailoverAt = testNow - 300*time.Millisecond },
		},
		{
			name: "an unresponsive candidate is probed again", view: hung(""), rule: "failover.probe_candidate",
			problem: true,
			with:    func(v *View) { setProbe(v, "b", func(p *Probe) { *p = Probe{Name: "b"} }) },
		},
		{
			name: "the voters decide in a synchronous cluster", view: hungSync(""), rule: "failover.keep_commits",
			problem: true,
			want:    []Action{SetCandidate{Leader: "a", Candidate: "b", Revision: 90}},
		},
		{name: "the voters complete a switchover in a synchronous cluster", view: hungSync("a"), rule: "failover.stop_server", problem: true, want: clean},
		{name: "a switchover waits for a server that may respond again", view: hung("a"), rule: "leader.unresponsive", problem: true},
		{name: "a switchover waits for the end of a recovery", view: hung("a"), rule: "leader.starting", with: func(v *View) { starting(v); late(v) }},
		{
			name: "an unresponsive server is restarted on request", view: hung("a"), rule: "leader.restart_command",
			with: restart,
			want: []Action{RestartServer{Command: 7}},
		},
		{
			name: "an unresponsive server is restarted while paused", view: hung("a"), rule: "leader.restart_command",
			want: []Action{RestartServer{Command: 7}},
			with: func(v *View) { restart(v); v.Policy.Pause = true },
		},
		{
			name: "an unresponsive standby is restarted on request", view: healthyStandby(),
			rule: "member.restart_command",
			with: func(v *View) { restart(v); v.Local.Server = ServerUnresponsive },
			want: []Action{RestartServer{Command: 7}},
		},
	}
	return append(rows, failoverRefusedRows(late)...)
}

func failoverRefusedRows(late func(*View)) (rows []row) {
	for _, r := range []struct {
		name string
		view View
		why  string
		with func(*View)
	}{
		{"a switchover that timed out", hung("a"), "PostgreSQL on a has not responded for 20s, so a " +
			"switchover without data loss is impossible; use a failover instead", late},
		{"the request names another leader", hung("c"), "the leader is a, not c", late},
		{"the candidate is already the leader", hung(""), "a is already the leader", func(v *View) { v.Store.Cluster.Failover.Candidate = "a" }},
		{"no candidate", hungSync("a"), "PostgreSQL on a has not responded for 20s, so the best standby cannot " +
			"be determined; specify a candidate", func(v *View) {
			v.Store.Cluster.Failover.Candidate = ""
		}},
		{"the candidate is tagged nofailover", hung(""), "b is tagged nofailover", func(v *View) { setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true }) }},
		{"the candidate is not running", hung(""), "b is not running (stopped)", func(v *View) { setMember(v, "b", func(m *Member) { m.State = StateStopped }) }},
		{"the candidate is still unresponsive", hung(""), "b is not responding", func(v *View) { late(v); setProbe(v, "b", func(p *Probe) { *p = Probe{Name: "b"} }) }},
		{"the candidate still has no position", hung(""), "b is not a running standby", func(v *View) { late(v); setProbe(v, "b", func(p *Probe) { p.LSN = 0 }) }},
		{"the candidate is still ineligible", hung(""), "b reports that it cannot lead", func(v *View) { late(v); setProbe(v, "b", func(p *Probe) { p.WatchdogFailed = true }) }},
		{
			"the voters do not vote while paused", hungSync(""),
			"the cluster is synchronous and paused, so the standbys cannot elect a member that has every commit; " +
				"run pghactl resume first",
			func(v *View) { v.Policy.Pause = true },
		},
		{
			"too few voters are running", hungSync(""), "the cluster is synchronous, and too few of its voters are running " +
				"to rule out lost commits; start them or restart a, or, to accept data loss, stop the agent on a " +
				"and retry",
			func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateStopped }) },
		},
	} {
		rows = append(rows,
			row{name: r.name, view: r.view, with: r.with, rule: "failover.refused", want: refused(r.why), contains: r.why, problem: true})
	}
	return rows
}
