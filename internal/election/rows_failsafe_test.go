package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// failsafeSet returns a, b and c as published by a.
func failsafeSet() []FailsafeMember {
	var out []FailsafeMember
	for _, n := range []string{"a", "b", "c"} {
		out = append(out, FailsafeMember{Name: n, APIURL: "http://" + n + ":8008/patroni"})
	}
	return out
}

// cutOff returns the View of member a, which has published the failsafe set and can no longer reach the store.
func cutOff() View {
	v := healthyLeader()
	v.Policy.FailsafeMode = true
	v.Store.Cluster.Failsafe, v.Store.Cluster.FailsafeRev = failsafeSet(), 60
	v.LeaderLease.Sent = testNow - 4500*time.Millisecond
	return v
}

func failsafeRows() []row {
	ask := []Action{RequestPromises{Members: failsafeSet()[1:]}}
	no := func(name string, with func(*View)) row {
		return row{name: name, view: cutOff(), rule: "leader.steady", with: with}
	}
	return []row{
		{name: "promises are requested when the store is unresponsive", view: cutOff(), rule: "leader.failsafe", problem: true, want: ask},
		{
			name: "during a job", view: cutOff(), rule: "leader.failsafe", problem: true, want: ask,
			with: func(v *View) { v.Job = Job{Kind: JobRestart, Writable: true} },
		},
		{
			name: "a set of unknown outcome is contacted too", view: cutOff(), rule: "leader.failsafe", problem: true,
			with: func(v *View) { v.Failsafe.Unsettled = []FailsafeMember{{"a", "x"}, {"d", "http://d"}} },
			want: []Action{RequestPromises{Members: append(failsafeSet()[1:], FailsafeMember{"d", "http://d"})}},
		},
		{
			name: "a refused round is retried", view: cutOff(), rule: "leader.failsafe", problem: true,
			contains: "last attempt failed: c", want: ask,
			with: func(v *View) { v.Failsafe.DoneAt, v.Failsafe.Refused = testNow-time.Second, "c: it is frozen" },
		},
		{
			name: "the only member of the set needs no promise", view: cutOff(), rule: "leader.failsafe", problem: true,
			with: func(v *View) { v.Store.Cluster.Failsafe = failsafeSet()[:1] }, want: []Action{RequestPromises{}},
		},
		{
			name: "the promises are about to expire", view: cutOff(), rule: "leader.failsafe", problem: true, want: ask,
			with: func(v *View) {
				v.LeaderLease.Sent, v.LeaderLease.Promised = testNow-testTTL, testNow-4*time.Second
				v.Failsafe.DoneAt = v.LeaderLease.Promised
			},
		},
		no("the promises are fresh", func(v *View) {
			v.LeaderLease.Sent, v.LeaderLease.Promised = testNow-testTTL, testNow-time.Second
			v.Failsafe.DoneAt = v.LeaderLease.Promised
		}),
		no("a round is in progress", func(v *View) { v.Failsafe.InFlight = true }),
		no("a round failed recently",
			func(v *View) { v.Failsafe.DoneAt, v.Failsafe.Refused = testNow-500*time.Millisecond, "c" }),
		no("a renewal is only slightly late", func(v *View) { v.LeaderLease.Sent = testNow - 4*time.Second }),
		no("a write that removes the set is in flight", func(v *View) { v.Failsafe.UnsettledEmpty = true }),
		no("the set is kept with failsafe mode off while the lease relies on promises", func(v *View) {
			v.Policy.FailsafeMode = false
			v.LeaderLease.Promised, v.Failsafe.DoneAt = testNow-time.Second, testNow-time.Second
		}),
		no("the set is kept when a member joins during a round", func(v *View) {
			v.Store.Cluster.Failsafe = failsafeSet()[:2]
			v.LeaderLease.Sent, v.Failsafe.InFlight = testNow-time.Second, true
		}),
		no("the set is kept when a member joins while the lease relies on promises", func(v *View) {
			v.Store.Cluster.Failsafe = failsafeSet()[:2]
			v.LeaderLease.Promised, v.Failsafe.DoneAt = testNow-time.Second, testNow-time.Second
		}),
		{
			name: "the set is removed when failsafe mode is off", view: cutOff(), rule: "leader.steady",
			with: func(v *View) { v.Policy.FailsafeMode = false },
			want: []Action{WriteFailsafe{}}, also: []RuleID{"reconcile.failsafe"},
		},
		{
			name: "a set that was never written does not count", view: cutOff(), rule: "leader.steady",
			with: func(v *View) { v.Store.Cluster.Failsafe, v.Store.Cluster.FailsafeRev = nil, 0 },
			want: []Action{WriteFailsafe{Members: failsafeSet()}}, also: []RuleID{"reconcile.failsafe"},
		},
		no("a set observed before this leader epoch does not count",
			func(v *View) { v.Store.Cluster.Leader.ModRevision, v.Store.Cluster.Revision = leaderRev-9, leaderRev-1 }),
		{
			name: "a member joined", view: healthyLeader(), rule: "leader.steady", also: []RuleID{"reconcile.failsafe"},
			with: func(v *View) {
				v.Policy.FailsafeMode = true
				v.Store.Cluster.Failsafe, v.Store.Cluster.FailsafeRev = failsafeSet()[:2], 60
			},
			want: []Action{WriteFailsafe{Members: failsafeSet()}},
		},
		{
			name: "the leader's member key is temporarily missing", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) {
				v.Policy.FailsafeMode = true
				v.Store.Cluster.Members = v.Store.Cluster.Members[1:]
				v.Store.Cluster.Failsafe, v.Store.Cluster.FailsafeRev = failsafeSet(), 60
			},
		},
		{
			name: "the lease ends at the margin without promises", view: cutOff(), rule: "lease.expiring", problem: true,
			with: func(v *View) { v.LeaderLease.Sent = testNow - 7*time.Second },
			want: []Action{Demote{Why: "lease margin reached"}},
		},
		{
			name: "the store returns without the key while the promises hold", view: cutOff(),
			rule: "lease.key_deleted", problem: true,
			with: func(v *View) {
				v.LeaderLease.Sent, v.LeaderLease.Promised = testNow-2*testTTL, testNow-time.Second
				v.Store.Cluster.Leader = Leader{}
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("a"), StatusRevision: statusRev}}},
		},
		{
			name: "not in the failsafe list, regardless of the configuration", view: vacant(),
			rule: "race.not_eligible", problem: true, contains: "failsafe",
			with: func(v *View) { v.Store.Cluster.Failsafe = []FailsafeMember{{Name: "a"}, {Name: "c"}} },
		},
		outsider("a new member does not acquire a key that may be held by promises", "race.not_eligible", func(*View) {}),
		outsider("a cloned machine does not inherit the token", "race.not_eligible",
			func(v *View) { v.Fencer.Revision = 0 }),
		outsider("a fencer armed for an earlier leader epoch does not qualify", "race.not_eligible",
			func(v *View) { v.Fencer.Revision = leaderRev - 1 }),
		outsider("the last leader acquires the key under a new name and address", "race.acquire", ledHere),
		outsider("the last leader qualifies if its agent died before updating the fencer", "race.acquire",
			func(v *View) { ledHere(v); v.Fencer.Revision-- }),
		outsider("the last leader does not qualify if a Patroni member may have led since", "race.not_eligible",
			func(v *View) {
				ledHere(v)
				v.Store.Cluster.Members[1].PghaVersion = ""
			}),
		outsider("the last leader does not qualify if another store reused the revision", "race.not_eligible",
			func(v *View) { ledHere(v); v.Fencer.Lease++ }),
		outsider("the last leader shut down, and this member has all of its WAL", "race.acquire", shutDownAt(100)),
		outsider("the last leader shut down, and this member lacks some of its WAL", "race.not_eligible",
			shutDownAt(101)),
		outsider("a member that lacks WAL qualifies for a manual failover", "race.acquire", func(v *View) {
			shutDownAt(101)(v)
			v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
		}),
		outsider("the last leader was killed, so its final position is unknown", "race.not_eligible", shutDownAt(0)),
		outsider("another member led after the one that shut down", "race.not_eligible", func(v *View) {
			shutDownAt(100)(v)
			v.Store.Cluster.LeaderEpoch.ModRevision = v.Store.Cluster.Release.ModRevision + 1
		}),
		{
			name: "paused, a promise holds", view: vacant(), rule: "pause.primary_without_key", problem: true,
			with: func(v *View) {
				v.Policy.Pause, v.Local.Role, v.Fencer.PromiseUntil = true, pgstate.RolePrimary, testNow+time.Second
			},
		},
	}
}

// outsider returns a row in which b is not in the failsafe list and the leader has failed.
func outsider(name string, rule RuleID, with func(*View)) row {
	r := row{name: name, view: vacant(), rule: rule, with: func(v *View) {
		v.Store.Cluster.Failsafe = []FailsafeMember{{Name: "former", APIURL: "http://former:8008/patroni"}}
		with(v)
	}}
	if rule == "race.acquire" {
		r.want = acquiredByB()
	} else {
		r.problem, r.contains = true, "failsafe list (former)"
	}
	return r
}

// ledHere arms the local fencer for the last leader epoch.
func ledHere(v *View) {
	v.Fencer.Revision, v.Fencer.Lease = v.Store.Cluster.LeaderEpoch.ModRevision, v.Store.Cluster.LeaderEpoch.Lease
}

func shutDownAt(end pgstate.LSN) func(*View) {
	return func(v *View) {
		v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "former", Checkpoint: end, Timeline: 1, ModRevision: 96}
	}
}

// syncLeaderLeaseRows covers the ways to become the leader of a synchronous cluster other than by votes.
func syncLeaderLeaseRows() []row {
	voter := func(f func(*View)) func(*View) {
		return func(v *View) {
			expireLeader(v)
			v.Store.Cluster.Members = v.Store.Cluster.Members[1:]
			v.Probes = vacant().Probes
			f(v)
		}
	}
	by := func(sync SyncState) []Action {
		a := acquiredByB()[0].(AcquireLeader)
		a.Sync = &sync
		return []Action{a}
	}
	nobody := SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b")}}
	released := func(at pgstate.LSN) func(*View) {
		return func(v *View) {
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "a", Checkpoint: at, Timeline: 1, ModRevision: 96}
			if at > v.Local.LSN {
				v.Local.Freeze = Freeze{Abandoned: 1, LastThaw: testNow} // backing off from voting
			}
		}
	}
	patroni := func(v *View) { publish(v, SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}}) }
	took := func(v *View) {
		v.LeaderLease = LeaderLease{Revision: 95, Lease: leaseOf("b"), Sent: testNow - time.Second, TTL: testTTL}
		v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: leaseOf("b")}
		v.Store.Cluster.LeaderEpoch = LeaderEpoch{Epoch: 2, Holder: "b", ModRevision: 95, Lease: leaseOf("b"), NextTimeline: 2}
		v.Store.Cluster.Revision = storeRev
		publish(v, wonSync())
	}
	return []row{
		{name: "a voter does not acquire the key on lease expiry", view: syncVoter(), rule: "race.wait_votes", problem: true, with: voter(func(v *View) {
			v.Local.Freeze = Freeze{Abandoned: 1, LastThaw: testNow}
		}), wake: raceRetry},
		{name: "a voter does not acquire the key on lease expiry and probes again", view: syncVoter(), rule: "race.wait_votes", problem: true, with: voter(func(v *View) {
			v.Local.Freeze = Freeze{Abandoned: 1, LastThaw: testNow}
			v.Probes.DoneAt = testNow - 300*time.Millisecond
		}), want: []Action{ProbePeers{}}},
		{
			name: "the last leader's data acquires the key and keeps the quorum configuration", view: syncVoter(),
			rule: "race.acquire", want: acquiredByB(),
			with: voter(func(v *View) {
				v.Store.Cluster.Sync.Leader, v.Store.Cluster.LeaderEpoch.Holder, v.Store.Cluster.Sync.QuorumConfig.LeaderData = "b", "b", dataOf("b")
				publish(v, SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: dataOf("b"), Sets: []VoterSet{setOf(1, "a", "c")}}})
				setProbe(v, "a", func(p *Probe) {
					*p = Probe{Name: "a", Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 90}
				})
				setProbe(v, "c", func(p *Probe) { p.Priority = 9 })
			}),
		},
		{
			name: "the last leader's data restored from a snapshot does not acquire the key", view: syncVoter(),
			rule: "race.not_eligible", problem: true, contains: "older snapshot",
			with: voter(func(v *View) {
				v.Store.Cluster.Sync.Leader, v.Store.Cluster.LeaderEpoch.Holder, v.Store.Cluster.Sync.QuorumConfig.LeaderData = "b", "b", dataOf("b")
				publish(v, SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: dataOf("b"), Sets: []VoterSet{setOf(1, "a", "c")}}})
				released(101)(v)
			}),
		},
		{
			name: "the winner's data kept streaming from an abandoned timeline (sim seed 4000231237)",
			view: syncVoter(), rule: "race.acquire",
			with: voter(func(v *View) {
				v.Store.Cluster.LeaderEpoch.Holder, v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = "b", 1, 4
				publish(v, SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: dataOf("b")}})
				v.Local.Timeline = 2
			}),
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 2, NextTimeline: 5, LSN: 100, Lease: leaseOf("b"),
				StatusRevision: statusRev,
			}}},
		},
		{
			name: "the last leader has a different data ID", view: syncVoter(), rule: "race.wait_votes", problem: true,
			with: voter(func(v *View) {
				v.Store.Cluster.LeaderEpoch.Holder = "b"
				publish(v, SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: "old", Sets: []VoterSet{setOf(1, "a", "c")}}})
			}),
		},
		{
			name: "a member with all WAL of a cleanly stopped leader", view: syncVoter(), rule: "race.acquire",
			with: voter(released(100)),
			want: by(wonSync()),
		},
		{name: "a member that lacks the final WAL", view: syncVoter(), rule: "race.wait_votes", problem: true, with: voter(released(101))},
		{
			name: "the final WAL is on another timeline", view: syncVoter(), rule: "race.wait_votes", problem: true,
			with: voter(func(v *View) { released(101)(v); v.Store.Cluster.Release.Timeline = 2 }),
		},
		{name: "failover by time with enough responses", view: syncVoter(), rule: "race.acquire", with: voter(func(v *View) { v.Policy.Sync.TimeOnly = true }), want: by(wonSync())},
		{
			name: "failover by time with too few responses", view: syncVoter(), rule: "race.wait_votes", problem: true,
			contains: "1 of the 2",
			with: voter(func(v *View) {
				v.Policy.Sync.TimeOnly = true
				setProbe(v, "c", func(p *Probe) { *p = Probe{Name: "c"} })
			}),
		},
		{
			name: "failover by time while the set is being established", view: syncVoter(), rule: "race.not_eligible",
			problem: true,
			with:    voter(func(v *View) { v.Policy.Sync.TimeOnly = true; publish(v, syncOf()) }),
		},
		{name: "a set written by Patroni with enough responses", view: syncVoter(), rule: "race.acquire", with: voter(patroni), want: by(nobody)},
		{
			name: "a manual failover", view: syncVoter(), rule: "race.acquire", want: by(nobody),
			with: voter(func(v *View) {
				v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
			}),
		},
		{
			name: "a running primary that was not the last leader is demoted", view: syncVoter(), rule: "vacant.demote",
			problem: true,
			with:    voter(func(v *View) { v.Local.Role = pgstate.RolePrimary }),
			want:    []Action{Demote{Why: "primary without the leader key"}},
		},
		{
			name: "the winner waits for the other voter", view: syncVoter(), rule: "leader.promote", with: took,
			want: []Action{Promote{Sync: anyOf(1, "c")}},
		},
		{
			name: "the winner waits until it reads its own sync key", view: syncVoter(), rule: "leader.wait_snapshot",
			wake: shortRetry,
			with: func(v *View) { took(v); v.Store.Cluster.Revision = 94 },
		},
		{
			name: "mode on uses a priority-based setting", view: syncVoter(), rule: "leader.promote",
			with: func(v *View) { took(v); v.Policy.Sync.Mode = SyncOn },
			want: []Action{Promote{Sync: pgstate.SyncSetting{Wait: 1, Names: []string{"c"}}}},
		},
		{
			name: "without a set commits wait for the running members", view: syncVoter(), rule: "leader.promote",
			want: []Action{Promote{Sync: anyOf(1, "a", "c")}},
			with: func(v *View) { took(v); publish(v, nobody) },
		},
		{
			name: "strict mode without standbys uses the placeholder", view: syncVoter(), rule: "leader.promote",
			with: func(v *View) {
				took(v)
				publish(v, nobody)
				v.Store.Cluster.Members, v.Policy.Sync.Strict = v.Store.Cluster.Members[1:2], true
			},
			want: []Action{Promote{Sync: anyOf(1, StrictPlaceholder)}},
		},
		{
			name: "no standbys and not strict", view: syncVoter(), rule: "leader.promote", want: []Action{Promote{}},
			with: func(v *View) { took(v); publish(v, nobody); v.Store.Cluster.Members = v.Store.Cluster.Members[1:2] },
		},
		{
			name: "a synchronous leader's server is down and the voters are running", view: syncLeader(),
			rule: "leader.crash_release", problem: true,
			with: func(v *View) { v.Local.Server = ServerDown }, want: []Action{ReleaseLeader{Why: "server down"}},
		},
		{
			name: "a failed major upgrade is no crash", view: syncLeader(), rule: "leader.restart_in_place",
			with: func(v *View) {
				v.Local.Server = ServerDown
				v.Results = []JobResult{{Kind: JobEndUpgrade, At: v.Now - 1}}
			},
			want: []Action{StartPrimary{}},
		},
		{
			name: "a crash after a failed major upgrade", view: syncLeader(), rule: "leader.crash_release", problem: true,
			with: func(v *View) {
				v.Local.Server = ServerDown
				v.Results = []JobResult{{Kind: JobEndUpgrade, At: v.Now - 2}, {Kind: JobStart, At: v.Now - 1}}
			},
			want: []Action{ReleaseLeader{Why: "server down"}},
		},
		{
			name: "too few voters are running", view: syncLeader(), rule: "leader.restart_in_place",
			with: func(v *View) {
				v.Local.Server, v.Local.CleanShutdown = ServerDown, pgstate.Yes
				setMember(v, "c", func(m *Member) { m.State = StateStarting })
			},
			want: []Action{StartPrimary{}},
		},
		{
			name: "no voter may lead", view: syncLeader(), rule: "leader.restart_in_place",
			want: []Action{StartPrimary{}},
			with: func(v *View) {
				v.Local.Server, v.Local.CleanShutdown = ServerDown, pgstate.Yes
				setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true })
				setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true })
			},
		},
		{
			name: "a stopped leader's files have a weaker setting than the published set", view: syncLeader(),
			rule: "leader.start_as_standby", problem: true,
			with: func(v *View) {
				v.Local.Server, v.Local.CleanShutdown = ServerDown, pgstate.Yes
				v.Store.Cluster.LeaderEpoch.NextTimeline = 2 // pg_control does not show the promotion yet
				setMember(v, "c", func(m *Member) { m.State = StateStarting })
				v.Local.Sync = pgstate.LocalSync{Known: true}
			},
			want: []Action{StartStandby{}},
		},
		{
			name: "a voter prepares the setting that it would need", view: syncVoter(), rule: "member.steady",
			also: []RuleID{"sync.prepare"},
			with: func(v *View) { v.Local.Sync = pgstate.LocalSync{Known: true} },
			want: []Action{SetSync{Setting: anyOf(1, "c")}},
		},
		{
			name: "a voter prepares only once it streams on the leader's timeline", view: syncVoter(), rule: "member.steady",
			with: func(v *View) {
				v.Local.Sync = pgstate.LocalSync{Known: true}
				setMember(v, "a", func(m *Member) { m.Role = "replica" })
			},
		},
		{
			name: "a switchover candidate prepares a setting that includes the leader", view: syncVoter(), rule: "member.steady",
			also: []RuleID{"sync.prepare"},
			with: func(v *View) {
				v.Local.Sync = pgstate.LocalSync{Known: true, Setting: anyOf(1, "c")}
				v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b", ModRevision: leaderRev + 1}
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: v.Lease, For: leaderRev}}
			},
			want: []Action{SetSync{Setting: anyOf(1, "a", "c")}},
		},
		{
			name: "a crashed leader lets the voters elect first", view: crashedAndReleased(), rule: "vacant.await_successor",
			wake: successorTimeout - 100*time.Millisecond,
		},
		{
			name: "the voters elect no successor in time", view: crashedAndReleased(), rule: "vacant.start",
			with: func(v *View) { v.Store.Vacancy.Since = testNow - successorTimeout }, want: []Action{StartStandby{}},
		},
		{
			name: "the successor's commits need the crashed leader", view: crashedAndReleased(), rule: "vacant.start",
			with: func(v *View) {
				set := &v.Store.Cluster.Sync.QuorumConfig.Sets[0]
				set.Wait, set.Quorum = 2, 1
			},
			want: []Action{StartStandby{}},
		},
		{
			name: "a voter that has the setting", view: syncVoter(), rule: "member.steady",
			with: func(v *View) { v.Local.Sync = pgstate.LocalSync{Known: true, Setting: anyOf(1, "c")} },
		},
	}
}

func syncSwitchoverRows() []row {
	requested := func(v View, to string) View {
		v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: to, ModRevision: 90}
		v.Store.FailoverAt = testNow - time.Second
		v.Store.Cluster.Offers = []Offer{{Name: to, Lease: leaseOf(to), For: leaderRev, ModRevision: 92}}
		return v
	}
	inherit := inheriting(1, "a", "b")
	return []row{
		{
			name: "a voter receives the key with its own quorum configuration", view: requested(syncLeader(), "b"),
			rule: "switchover.hand_over",
			want: []Action{HandOver{Candidate: "b", OfferRevision: 92, Sync: &SyncState{
				Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{inherit, setOf(1, "a", "c")}},
			}}},
		},
		{
			name: "from a set that a Patroni wrote", view: requested(syncLeader(), "b"), rule: "switchover.hand_over",
			with: func(v *View) { publish(v, SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}}) },
			want: []Action{HandOver{Candidate: "b", OfferRevision: 92, Sync: &SyncState{
				Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{inherit, setOf(1, "a")}},
			}}},
		},
		{
			name: "to a member without a data ID", view: requested(syncLeader(), "b"), rule: "switchover.hand_over",
			with: func(v *View) { setMember(v, "b", func(m *Member) { m.DataID = "" }) },
			want: []Action{HandOver{Candidate: "b", OfferRevision: 92, Sync: &SyncState{Leader: "b"}}},
		},
		{
			name: "a standby outside the set is refused", view: requested(syncLeader(), "c"),
			rule: "switchover.refused", problem: true, contains: "not a synchronous standby",
			with: func(v *View) { publish(v, syncOf(setOf(1, "b"))) },
			want: []Action{ClearFailover{Revision: 90, Why: "the cluster is synchronous, and c is not a synchronous standby"}},
		},
		{
			name: "a manual failover may target a member outside the set", view: requested(syncLeader(), "c"),
			rule: "switchover.hand_over",
			with: func(v *View) { publish(v, syncOf(setOf(1, "b"))); v.Store.Cluster.Failover.Leader = "" },
			want: []Action{HandOver{Candidate: "c", OfferRevision: 92, Sync: &SyncState{
				Leader: "c", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("c"), Sets: []VoterSet{inheriting(1, "a", "c"), setOf(1, "a", "b")}},
			}}},
		},
		{
			name: "a handover is safe while the set is empty", view: requested(syncLeader(), "b"),
			rule: "switchover.hand_over",
			with: func(v *View) { publish(v, syncOf()) },
			want: []Action{HandOver{Candidate: "b", OfferRevision: 92, Sync: &SyncState{
				Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{inherit, setOf(1, "a")}},
			}}},
		},
	}
}

// crashedAndReleased returns the View of the synchronous leader 100 ms after it released its key because of a crash.
func crashedAndReleased() View {
	v := syncLeader()
	v.LeaderLease, v.Fencer.Armed, v.Local.Server = LeaderLease{}, false, ServerDown
	v.Store.Cluster.Leader = Leader{}
	v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "a", ModRevision: leaderRev + 50}
	v.Store.Vacancy = Vacancy{Since: testNow - 100*time.Millisecond, Revision: leaderRev}
	return v
}
