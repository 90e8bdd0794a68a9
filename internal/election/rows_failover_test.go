package election

import "time"

// hung is a, which leads and whose server does not answer, while an operator asks for b.
func hung(leader string) View {
	v := asked("b")
	v.Store.Cluster.Failover.Leader = leader
	v.Local.Server, v.Local.Since, v.Local.Walsenders = ServerSilent, testNow-20*time.Second, nil
	v.Probes = Probes{
		StartedAt: testNow - 400*time.Millisecond, DoneAt: testNow - 100*time.Millisecond,
		Answers: []Probe{
			{Name: "b", Answered: true, Role: RoleStandby, Timeline: 1, LSN: 100, Priority: 1},
			{Name: "c", Answered: true, Role: RoleStandby, Timeline: 1, LSN: 100, Priority: 1},
		},
	}
	return v
}

// hungSync is the same in a synchronous cluster whose voters run.
func hungSync(leader string) View {
	v := syncLeader()
	h := hung(leader)
	v.Store.Cluster.Failover, v.Store.FailoverAt, v.Probes = h.Store.Cluster.Failover, h.Store.FailoverAt, h.Probes
	v.Local.Server, v.Local.Since, v.Local.Walsenders = ServerSilent, testNow-20*time.Second, nil
	return v
}

func failoverRows() []row {
	gone, clean := []Action{StopServer{ReleaseAfter: true}}, []Action{StopServer{Fast: true, ReleaseAfter: true}}
	starting := func(v *View) { v.Local.Server = ServerStarting }
	restart := func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} }
	late := func(v *View) { v.Store.FailoverAt = testNow - 11*time.Second }
	rows := []row{
		{name: "a leader whose server hangs makes way", view: hung(""), rule: "failover.stop_server", trouble: true, want: clean, says: "20s"},
		{
			name: "a leader whose server recovers makes way (row H-075)", view: hung(""), rule: "failover.stop_server", trouble: true, want: gone, with: starting,
		},
		{
			name: "a paused leader whose server hangs makes way", view: hung(""), rule: "failover.stop_server", trouble: true, want: clean,
			with: func(v *View) { v.Policy.Pause = true },
		},
		{
			name: "a candidate may be as far behind as the operator accepts", view: hung(""), rule: "failover.stop_server", trouble: true, want: clean,
			with: func(v *View) { v.Policy.MaximumLag = 1; setProbe(v, "b", func(p *Probe) { p.LSN = 50 }) },
		},
		{
			name: "a request that made this member the leader moves nobody", view: hung(""), rule: "leader.unresponsive", trouble: true,
			with: func(v *View) { v.Store.Cluster.Failover = FailoverRequest{Candidate: "a", ModRevision: leaderRev - 1} },
		},
		{
			name: "the candidate is asked first", view: hung(""), rule: "failover.probe_candidate", trouble: true, want: []Action{ProbePeers{}},
			with: func(v *View) { v.Probes = Probes{} },
		},
		{
			name: "what the candidate said before the request does not count", view: hung(""), rule: "failover.probe_candidate", trouble: true, want: []Action{ProbePeers{}},
			with: func(v *View) { v.Store.FailoverAt = testNow - 300*time.Millisecond },
		},
		{
			name: "a candidate that does not answer is asked again", view: hung(""), rule: "failover.probe_candidate", trouble: true,
			with: func(v *View) { setProbe(v, "b", func(p *Probe) { *p = Probe{Name: "b"} }) },
		},
		{
			name: "in a synchronous cluster the voters are to decide", view: hungSync(""), rule: "failover.keep_commits", trouble: true,
			want: []Action{NameCandidate{Leader: "a", Candidate: "b", Revision: 90}},
		},
		{name: "in a synchronous cluster a switchover is done by its voters", view: hungSync("a"), rule: "failover.stop_server", trouble: true, want: clean},
		{name: "a switchover waits for a server that may answer again", view: hung("a"), rule: "leader.unresponsive", trouble: true},
		{name: "a switchover waits for the end of a recovery", view: hung("a"), rule: "leader.starting", with: func(v *View) { starting(v); late(v) }},
		{
			name: "a server that hangs is restarted by an operator's word", view: hung("a"), rule: "leader.restart_command", with: restart,
			want: []Action{RestartServer{Command: 7}},
		},
		{
			name: "a server that hangs is restarted while paused, too", view: hung("a"), rule: "leader.restart_command", want: []Action{RestartServer{Command: 7}},
			with: func(v *View) { restart(v); v.Policy.Pause = true },
		},
		{
			name: "a standby that hangs is restarted by an operator's word", view: healthyStandby(), rule: "member.restart_command",
			with: func(v *View) { restart(v); v.Local.Server = ServerSilent }, want: []Action{RestartServer{Command: 7}},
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
		{"a switchover that waited long enough", hung("a"), "the server of a has not answered for 20s, so that nothing can be handed over in good order: a failover does without", late},
		{"another leader is meant", hung("c"), "the leader is a, not c", late},
		{"the candidate leads already", hung(""), "a is already the leader", func(v *View) { v.Store.Cluster.Failover.Candidate = "a" }},
		{"nobody is named", hungSync("a"), "the server of a has not answered for 20s, so that it cannot choose the best standby: name a candidate", func(v *View) {
			v.Store.Cluster.Failover.Candidate = ""
		}},
		{"the candidate is tagged nofailover", hung(""), "b is tagged nofailover", func(v *View) { setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true }) }},
		{"the candidate does not run", hung(""), "b is not running (stopped)", func(v *View) { setMember(v, "b", func(m *Member) { m.State = StateStopped }) }},
		{"the candidate still does not answer", hung(""), "b does not answer", func(v *View) { late(v); setProbe(v, "b", func(p *Probe) { *p = Probe{Name: "b"} }) }},
		{"the candidate still has no position", hung(""), "b is no running standby", func(v *View) { late(v); setProbe(v, "b", func(p *Probe) { p.LSN = 0 }) }},
		{"the candidate still must not lead", hung(""), "b says that it cannot lead", func(v *View) { late(v); setProbe(v, "b", func(p *Probe) { p.WatchdogFailed = true }) }},
		{
			"the voters do not vote while paused", hungSync(""),
			"the cluster is synchronous and paused, so that nobody votes on who holds every commit: resume it first",
			func(v *View) { v.Policy.Pause = true },
		},
		{
			"too few voters run", hungSync(""), "the cluster is synchronous, and too few of its voters run to be sure that no commit is lost: " +
				"start them or restart a; to lose commits, stop the agent of a and ask again",
			func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateStopped }) },
		},
	} {
		rows = append(rows, row{name: r.name, view: r.view, with: r.with, rule: "failover.refused", want: refused(r.why), says: r.why, trouble: true})
	}
	return rows
}
