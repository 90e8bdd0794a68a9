package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// replicateFrom sets the replicatefrom tags of pairs of members and their upstreams.
func replicateFrom(v *View, pairs ...string) {
	for i := 0; i < len(pairs); i += 2 {
		setMember(v, pairs[i], func(m *Member) { m.Tags.ReplicateFrom = pairs[i+1] })
		if pairs[i] == v.Self.Name {
			v.Self.Tags.ReplicateFrom = pairs[i+1]
		}
	}
}

// cascading returns the View of b, which streams from c, in a cluster with a fourth member d.
func cascading() View {
	v := healthyStandby()
	v.Store.Cluster.Members = append(v.Store.Cluster.Members, testMember("d", "replica"))
	replicateFrom(&v, "b", "c")
	v.Local.Upstream, v.Local.UpstreamConnURL = "c", urlOf("c")
	return v
}

func cascadeRows() []row {
	stays := func(name string, with func(*View)) row {
		return row{name: name, view: cascading(), rule: "member.steady", with: with}
	}
	leaves := func(name string, with func(*View)) row {
		return row{
			name: name, view: cascading(), rule: "member.follow", with: with,
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		}
	}
	starved := func(d time.Duration, change func(*Member)) func(*View) {
		return func(v *View) {
			setMember(v, "c", change)
			v.Store.Starved = []MemberSince{{"c", testNow - d}}
		}
	}
	idle := func(m *Member) { m.ReplicationState = "" }
	patroni := func(m *Member) { m.PghaVersion = "" }
	onLeader := func(v *View) { v.Local.Upstream, v.Local.UpstreamConnURL = "a", urlOf("a") }
	asC := func(v *View) {
		v.Self.Name, v.Lease, v.Local.Upstream, v.Local.UpstreamConnURL = "c", leaseOf("c"), "d", urlOf("d")
	}
	toCascading := func(v *View) {
		replicateFrom(v, "c", "b")
		v.Local.Walsenders = v.Local.Walsenders[:1]
	}
	return []row{
		leaves("the first member breaks a cycle of two", func(v *View) { replicateFrom(v, "c", "b") }),
		leaves("the first member breaks a cycle of three", func(v *View) { replicateFrom(v, "c", "d", "d", "b") }),
		stays("the other members of a cycle keep their upstream", func(v *View) { asC(v); replicateFrom(v, "c", "d", "d", "b") }),
		leaves("a Patroni member does not break a cycle", func(v *View) {
			asC(v)
			replicateFrom(v, "c", "d", "d", "b")
			setMember(v, "b", patroni)
		}),
		stays("a cycle through the leader is a chain", func(v *View) { replicateFrom(v, "c", "a", "a", "b") }),
		stays("a cycle further up is broken by its members", func(v *View) { replicateFrom(v, "c", "d", "d", "c") }),
		leaves("a cycle of Patroni members further up delivers no WAL", func(v *View) {
			replicateFrom(v, "c", "d", "d", "c")
			setMember(v, "d", patroni)
			starved(time.Minute, patroni)(v)
		}),
		stays("an upstream gets time to reconnect", starved(cascadeGrace, idle)),
		leaves("an upstream runs but does not stream", starved(cascadeGrace+time.Second, idle)),
		stays("an upstream tagged nostream gets its WAL from the archive", starved(time.Minute, func(m *Member) {
			m.Tags.NoStream, m.ReplicationState = true, "in archive recovery"
		})),
		leaves("an upstream tagged nostream has no archive", starved(time.Minute, func(m *Member) {
			m.Tags.NoStream, m.ReplicationState = true, ""
		})),
		stays("an old Patroni publishes no replication state", starved(time.Minute, func(m *Member) {
			m.PghaVersion, m.Version, m.ReplicationState = "", "3.0.2", ""
		})),
		leaves("a healthy upstream is unreachable", func(v *View) { v.Local.FailedUpstream = MemberSince{"c", testNow} }),
		stays("no return to an upstream that does not stream yet", func(v *View) { onLeader(v); starved(0, idle)(v) }),
		stays("no return to an upstream that is far behind", func(v *View) {
			onLeader(v)
			setMember(v, "b", func(m *Member) { m.XlogLocation = 10 << 20 })
		}),
		{
			name: "an unreachable upstream is retried", view: cascading(), rule: "member.follow",
			with: func(v *View) { onLeader(v); v.Local.FailedUpstream = MemberSince{"c", testNow - cascadeRetry} },
			want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}},
		},
		leaves("a switchover candidate streams from the leader", func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 90}
		}),
		{
			name: "the leader waits for a cascading candidate and keeps its slot", view: requestSwitchover("c"),
			rule: "switchover.wait_cascading", with: toCascading,
		},
		{
			name: "a cascading candidate does not connect", view: requestSwitchover("c"), rule: "switchover.refused",
			with: func(v *View) { toCascading(v); v.Store.FailoverAt = testNow - 11*time.Second }, problem: true,
			want: []Action{ClearFailover{Revision: 90, Why: "c is not streaming from the leader"}},
		},
		{
			name: "a cascading standby is selected if its upstream may not lead", view: requestSwitchover(""),
			rule: "switchover.choose_candidate", want: []Action{SetCandidate{Candidate: "c", Revision: 90}},
			with: func(v *View) { toCascading(v); setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true }) },
		},
		{
			name: "the leader keeps a slot for a member that ignores its tag", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.ReplicateFrom, m.Upstream = "b", "a" }) },
		},
	}
}

func degrade(v *View, name, codes string) { setMember(v, name, func(m *Member) { m.Degraded = codes }) }

// crashed records n crashes of the leader a, one second apart.
func crashed(n int) func(*View) {
	return func(v *View) {
		for i := range n {
			v.Local.Crashes = v.Local.Crashes.With(testNow-time.Duration(n-i)*time.Second, &v.Store.Cluster, "a", true)
		}
	}
}

func refusing(state SessionState, d time.Duration) func(*View) {
	return func(v *View) {
		v.Local.Sessions = Sessions{State: state, Error: "no shared memory", Since: testNow - d}
	}
}

func unhealthyRows() []row {
	leader, standbys := leaderRow, withStandbys
	to := func(name string) Action { return SetCandidate{Leader: "a", Candidate: name} }
	paused := func(v *View) { v.Policy.Pause = true }
	alone := func(v *View) { v.Local.Walsenders = nil }
	earlierLoop := func(v *View) { setMember(v, "c", func(m *Member) { m.CrashLoop = true }) }
	stop := StopServer{Fast: true, ReleaseAfter: true}
	return []row{
		leader("leader.restart_for_sessions", "sessions are refused", RestartServer{}, refusing(SessionsRefused, 0)),
		leader("leader.steady", "no restart while paused", nil, refusing(SessionsRefused, time.Minute), paused),
		leader("leader.steady", "no action until the restarted server is tested", nil, refusing(SessionsRestarted, time.Minute)),
		leader("leader.steady", "the standbys get time to report the same fault", nil, refusing(SessionsUnusable, time.Second)),
		leader("leader.request_switchover", "a restart has not helped", to("b"), refusing(SessionsUnusable, time.Minute)),
		leader("leader.request_switchover", "a restart is impossible", to("b"), refusing(SessionsRefused, time.Minute),
			func(v *View) { v.Results = Results{failed(JobRestart, ClassEnv, 3, time.Second)} }),
		leader("leader.steady", "all members refuse sessions", nil, refusing(SessionsUnusable, time.Minute),
			standbys(func(m *Member) { m.RefusesSessions = true })),
		leader("leader.abdicate", "standbys cannot connect either", stop, refusing(SessionsUnusable, time.Minute), alone),

		leader("leader.steady", "four crashes", nil, crashed(4)),
		leader("leader.request_switchover", "five crashes", to("b"), crashed(5)),
		leader("leader.request_switchover", "a complete standby is preferred", to("c"), crashed(5),
			func(v *View) { degrade(v, "b", "disk_full"); v.Local.Walsenders[1].LSN-- }),
		leader("leader.steady", "crashes while paused", nil, crashed(28), paused),
		leader("leader.steady", "crashes without an eligible standby", nil, crashed(28),
			standbys(func(m *Member) { m.Tags.NoFailover = true })),
		leader("leader.steady", "an earlier leader crashed repeatedly too", nil, earlierLoop, crashed(28)),
		leader("leader.steady", "crashes of an earlier leader epoch", nil, crashed(28),
			func(v *View) { v.Store.Cluster.LeaderEpoch.Epoch++ }),
		leader("leader.steady", "a switchover waits for the standbys to reconnect", nil, crashed(9), alone),
		leader("leader.abdicate", "no switchover after ten crashes", stop, crashed(10)),
		leader("leader.abdicate", "no switchover after ten crashes, and the server is starting", StopServer{ReleaseAfter: true},
			crashed(10), func(v *View) { v.Local.Server, v.Local.Role = ServerStarting, pgstate.RoleUnknown }),
		leader("leader.abdicate", "no switchover after ten crashes, and the server is down",
			ReleaseLeader{Why: "server keeps failing"}, crashed(10), func(v *View) { v.Local.Server = ServerDown }),
		{
			name: "sessions are refused", view: healthyStandby(), rule: "member.restart_for_sessions", problem: true,
			with: refusing(SessionsRefused, 0), want: []Action{RestartServer{}}, contains: "no shared memory",
		},
		{name: "no second restart", view: healthyStandby(), rule: "member.steady", with: refusing(SessionsUnusable, time.Hour)},
		{
			name: "sessions are refused", view: vacant(), rule: "vacant.restart_for_sessions", problem: true,
			with: refusing(SessionsRefused, 0), want: []Action{StopServer{Fast: true}},
		},
		{
			name: "sessions are refused after a restart", view: vacant(), rule: "race.not_eligible", problem: true,
			with: refusing(SessionsUnusable, 0), contains: "refuses new sessions",
		},
		{
			name: "this member has just released the key in a crash loop", view: vacant(), rule: "race.not_eligible",
			with: func(v *View) { crashed(10)(v); v.Store.Cluster.LeaderEpoch.Holder = "b" }, problem: true,
			contains: "crashed repeatedly",
		},
	}
}

func TestRace_DegradedMemberRanksLast(t *testing.T) {
	const rejected = "parameter_rejected"
	for name, tc := range map[string]struct {
		with   func(*View)
		yields bool
	}{
		"degraded despite a higher priority": {func(v *View) { degrade(v, "b", rejected); v.Self.Tags.FailoverPriority = 9 }, true},
		"more degraded":                      {func(v *View) { degrade(v, "b", rejected+","+rejected); degrade(v, "c", rejected) }, true},
		"pending restart":                    {func(v *View) { setMember(v, "b", func(m *Member) { m.PendingRestart = true }) }, true},
		"equally degraded":                   {func(v *View) { degrade(v, "b", rejected); degrade(v, "c", rejected) }, false},
		"degraded with more WAL":             {func(v *View) { degrade(v, "b", rejected); v.Local.LSN++ }, false},
		"degraded and the only candidate": {func(v *View) {
			degrade(v, "b", rejected)
			setProbe(v, "c", func(p *Probe) { p.Responded = false })
			v.Store.Vacancy.Since, v.Probes.StartedAt = testNow-testTTL, testNow-200*time.Millisecond
		}, false},
		"the degraded member has a higher priority": {func(v *View) {
			degrade(v, "c", rejected)
			setProbe(v, "c", func(p *Probe) { p.Priority = 9 })
		}, false},
		"the degraded member has more WAL": {func(v *View) {
			degrade(v, "c", rejected)
			setProbe(v, "c", func(p *Probe) { p.LSN++ })
		}, true},
		"the complete member is the former leader": {func(v *View) {
			degrade(v, "b", rejected)
			v.Store.Cluster.LeaderEpoch.Holder = "c"
		}, true},
		"a Patroni member may be yielding to this one": {func(v *View) {
			degrade(v, "b", rejected)
			setMember(v, "c", func(m *Member) { m.PghaVersion = "" })
		}, false},
	} {
		v, want := vacant(), RuleID("race.acquire")
		if tc.with(&v); tc.yields {
			want = "race.yield"
		}
		if p := Decide(v); p.Rule != want {
			t.Errorf("%s: got %s, want %s", name, p, want)
		}
	}
}

func TestBetterVoter_DegradedMemberRanksLast(t *testing.T) {
	v := winner()
	v.Local.Freeze.Since = testNow
	own, _ := v.Store.Cluster.Vote("b")
	v.Store.Cluster.Votes = []Vote{own, voteOf("c", own.LSN)}
	if got := betterVoter(&v); got != "" {
		t.Fatalf("yields to %s in a tie", got)
	}
	if degrade(&v, "b", "disk_full"); betterVoter(&v) != "c" {
		t.Error("a degraded voter does not yield to a complete one")
	}
	if v.Store.Cluster.Failover.Candidate = "b"; betterVoter(&v) != "" {
		t.Error("the operator's candidate yields")
	}
	v.Store.Cluster.Failover.Candidate = ""
	if v.Store.Cluster.Votes[1].LSN--; betterVoter(&v) != "" {
		t.Error("yields to a voter with less WAL")
	}
}

func TestWantedSet_PrefersCompleteStandby(t *testing.T) {
	v := syncLeader()
	v.Policy.Sync.Mode = SyncOn
	for degraded, want := range map[string]string{"b": "c", "c": "b"} {
		degrade(&v, degraded, "disk_full")
		degrade(&v, want, "")
		if got := wantedSet(&v).Names(); len(got) != 1 || got[0] != want {
			t.Errorf("%s is degraded: got %v, want %s", degraded, got, want)
		}
	}
}

// The crashes of a successor stay inherited for as long as they continue, even when the former leader has forgotten.
func TestCrashes_InheritedUntilTheyStop(t *testing.T) {
	c := &Cluster{Members: []Member{{Name: "a", CrashLoop: true}, {Name: "b"}}}
	crashes := Crashes{}.With(time.Hour, c, "b", true)
	c.Members = c.Members[1:]
	now := time.Hour
	for range 100 {
		now += time.Minute
		crashes = crashes.With(now, c, "b", true)
	}
	if !crashes.Inherited || len(crashes.At) != crashLoopFailover || !crashes.LedInCrashLoop(now) {
		t.Errorf("during the crash loop: %+v", crashes)
	}
	now += crashLoopMemory
	if crashes = crashes.With(now, c, "b", true); crashes.Inherited || crashes.Recent(now, c) != 1 || crashes.LedInCrashLoop(now) {
		t.Errorf("after a quiet period: %+v", crashes)
	}
}

func TestStarvedAfter_RestartsWithEachLeader(t *testing.T) {
	v := cascading()
	setMember(&v, "c", func(m *Member) { m.ReplicationState = "" })
	c, s := v.Store.Cluster, &v.Store
	s.ApplySnapshot(&c, nil, testNow-9*time.Second)
	if s.ApplySnapshot(&c, nil, testNow-time.Second); v.starvedFor("c") != 9*time.Second {
		t.Errorf("got %s, want the time since the first snapshot", v.starvedFor("c"))
	}
	c.Leader.Name = "d"
	if s.ApplySnapshot(&c, nil, testNow-time.Second); v.starvedFor("c") != time.Second {
		t.Errorf("got %s, want the time since the leader changed", v.starvedFor("c"))
	}
}

// The former upstream advances the slot, which would otherwise retain WAL for as long as the tag is ignored.
func TestMemberSlot_AdvancedWhileTagIsIgnored(t *testing.T) {
	v := healthyStandby()
	m := testMember("c", "replica")
	m.Tags.ReplicateFrom, m.Upstream = "b", "a"
	if w, wanted := v.memberSlot(&m, 0); !wanted || w.Reached != m.XlogLocation {
		t.Errorf("got %+v, wanted %t", w, wanted)
	}
}
