package election

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// wonSync is the sync key with which b takes over from a, whose set was {b, c}.
func wonSync() SyncState {
	next := setOf(1, "c")
	return SyncState{Leader: "b", QuorumConfig: &QuorumConfig{
		Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{inheriting(2, "b", "c"), next},
	}}
}

func victory(over int64, votes ...Vote) []Action {
	return []Action{TakeOver{
		LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev},
		Over:        over, Votes: votes, Sync: wonSync(),
	}}
}

func syncRows() []row {
	dropped := func(names ...string) func(*View) {
		return func(v *View) {
			for _, n := range names {
				for i, w := range v.Local.Walsenders {
					if w.Name == n {
						v.Local.Walsenders = append(append([]Walsender{}, v.Local.Walsenders[:i]...), v.Local.Walsenders[i+1:]...)
						break
					}
				}
				for i := range v.Local.Streamed {
					if v.Local.Streamed[i].Name == n {
						v.Local.Streamed[i].At = testNow - 3*time.Second
					}
				}
			}
		}
	}
	// promoted a moment ago: these have come so far.
	promoted := func(come ...Walsender) func(*View) {
		return func(v *View) {
			v.Results = []JobResult{{Kind: JobPromote, At: testNow - time.Second}}
			v.Local.Walsenders, v.Local.Streamed = come, nil
		}
	}
	both := syncOf(setOf(1, "b", "c"), setOf(1, "b"))
	step := func(name string, id RuleID, with func(*View), a Action) row {
		return row{name: name, view: syncLeader(), rule: "leader.steady", with: with, want: []Action{a}, also: []RuleID{id}}
	}
	rest := func(name string, with func(*View)) row {
		return row{name: name, view: syncLeader(), rule: "leader.steady", with: with}
	}
	return []row{
		rest("a synchronous leader that lacks nothing", nil),
		step("the mode is new", "sync.activate", func(v *View) { v.Store.Cluster.Sync, v.Local.Sync = SyncState{}, LocalSync{Known: true} },
			WriteSync{State: syncOf()}),
		step("a Patroni wrote the key", "sync.activate", func(v *View) { v.Store.Cluster.Sync.QuorumConfig = nil }, WriteSync{State: syncOf()}),
		step("the key is of another copy of the data", "sync.activate", func(v *View) {
			publish(v, SyncState{Leader: "a", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: "old", Sets: []VoterSet{setOf(1, "b", "c")}}})
		}, WriteSync{State: syncOf()}),
		step("nobody else may lead, and the first setting is made", "sync.apply", func(v *View) {
			publish(v, syncOf())
			v.Local.Sync = LocalSync{Known: true}
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		step("the first set is confirmed", "sync.confirm", func(v *View) { publish(v, syncOf()) }, WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		rest("the first set waits until one has everything", func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 101 }),
		rest("a set is not confirmed by a barrier that is not known", func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 0 }),
		rest("a voter that went a moment ago keeps its place", func(v *View) {
			dropped("c")(v)
			v.Local.Streamed[1].At = testNow - time.Second
		}),
		step("a voter went for good: both sets are published", "sync.announce", dropped("c"), WriteSync{State: both}),
		step("a stranger has a voter's name, and the server cannot tell the two apart", "sync.announce", func(v *View) { v.Local.Strangers = []string{"c"} }, WriteSync{State: both}),
		step("and the agent of that voter is gone", "sync.announce", func(v *View) {
			v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
			v.Local.Strangers = []string{"c"}
		}, WriteSync{State: both}),
		step("both are published: the setting follows", "sync.apply", func(v *View) { dropped("c")(v); publish(v, both) },
			SetSync{Setting: anyOf(1, "b")}),
		step("the setting is made, but not proven", "sync.apply", func(v *View) {
			dropped("c")(v)
			publish(v, both)
			v.Local.Sync = LocalSync{Known: true, Setting: anyOf(1, "b")}
		}, SetSync{Setting: anyOf(1, "b")}),
		step("the new voters have everything", "sync.confirm", func(v *View) {
			dropped("c")(v)
			publish(v, both)
			v.Local.Sync.Setting = anyOf(1, "b")
		}, WriteSync{State: syncOf(setOf(1, "b"))}),
		rest("the new voters lack something", func(v *View) {
			dropped("c")(v)
			publish(v, both)
			v.Local.Sync.Setting, v.Local.Sync.Barrier = anyOf(1, "b"), 101
		}),
		step("the old set is wanted again before the new one came", "sync.confirm", func(v *View) { publish(v, both) },
			WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		step("a set that never came into force is left out of the next announcement", "sync.announce", func(v *View) {
			publish(v, both)
			v.Policy.Sync.Nodes = 2
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(2, "b", "c"))}),
		step("a set that may be in force is not left out", "sync.announce", func(v *View) {
			publish(v, both)
			v.Policy.Sync.Nodes, v.Local.Sync.InForce = 2, false
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(1, "b"), setOf(2, "b", "c"))}),
		step("mode on takes as many as asked for", "sync.announce", func(v *View) { v.Policy.Sync.Mode = SyncOn }, WriteSync{State: both}),
		step("mode on, with sync_priority", "sync.announce", func(v *View) {
			v.Policy.Sync.Mode = SyncOn
			setMember(v, "c", func(m *Member) { m.Tags.SyncPriority = 2 })
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(1, "c"))}),
		step("the same set, waited for in order", "sync.apply", func(v *View) {
			v.Policy.Sync.Mode, v.Policy.Sync.Nodes = SyncOn, 2
			publish(v, syncOf(setOf(2, "b", "c")))
		},
			SetSync{Setting: SyncSetting{Wait: 2, Names: []string{"b", "c"}}}),
		step("a voter was made anew since the barrier was read: another one is", "sync.apply", func(v *View) {
			publish(v, syncOf())
			v.Local.Sync.Copies = []Voter{{"b", "old"}, {"c", dataOf("c")}}
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		rest("a voter whose agent is gone is not proven again and again", func(v *View) {
			v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
			v.Local.Sync.Copies = CopiesNamed(v.Local.Sync.Setting, v.Store.Cluster)
		}),
		step("a voter that never came is not waited for when others have", "sync.announce", func(v *View) {
			dropped("c")(v)
			v.Local.Streamed = v.Local.Streamed[:1]
		}, WriteSync{State: both}),
		rest("a new leader waits for its voters to come", promoted()),
		rest("the first voter of a new leader is still catching up", promoted(Walsender{Name: "b", State: "catchup", LSN: 80})),
		rest("a backup is no voter that has come", promoted(Walsender{Name: "pg_basebackup", State: "backup"})),
		rest("a receiver for an archive is none either", promoted(Walsender{Name: "pg_receivewal", State: "streaming", LSN: 100})),
		rest("nor is a standby that no commit may wait for", func(v *View) {
			promoted(Walsender{Name: "d", State: "streaming", LSN: 100})(v)
			d := v.Store.Cluster.Members[1]
			d.Name, d.DataID, d.Tags.NoSync = "d", dataOf("d"), true
			v.Store.Cluster.Members = append(v.Store.Cluster.Members, d)
			v.Local.Slots = append(v.Local.Slots, physical("d"))
		}),
		step("one voter of a new leader has come: the other is not waited for", "sync.announce", promoted(Walsender{Name: "b", State: "streaming", LSN: 100}), WriteSync{State: both}),
		step("so has one whose agent is gone", "sync.announce", func(v *View) {
			promoted(Walsender{Name: "b", State: "streaming", LSN: 100})(v)
			v.Store.Cluster.Members = slices.DeleteFunc(v.Store.Cluster.Members, func(m Member) bool { return m.Name == "b" })
		}, WriteSync{State: both}),
		step("a new leader whose first voter catches up for too long", "sync.loosen", func(v *View) {
			promoted(Walsender{Name: "b", State: "catchup", LSN: 80})(v)
			v.Results[0].At = testNow - 3*time.Second
		}, WriteSync{State: syncOf()}),
		step("after a restart of the agent the setting is proven anew", "sync.apply", func(v *View) { v.Local.Sync.InForce, v.Local.Sync.Barrier = false, 0 },
			SetSync{Setting: anyOf(1, "b", "c")}),
		step("somebody changed the setting", "sync.apply", func(v *View) { v.Local.Sync.Foreign = true }, SetSync{Setting: anyOf(1, "b", "c")}),
		step("the fields that Patroni members read are wrong", "sync.confirm", func(v *View) { v.Store.Cluster.Sync.Quorum = 0 }, WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		step("a standby tagged nosync is no voter", "sync.announce", func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.NoSync = true }) }, WriteSync{State: both}),
		step("one that may not lead is no voter while there are better (row H-145)", "sync.announce", func(v *View) {
			setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true })
		}, WriteSync{State: both}),
		step("a voter that was cloned anew is another", "sync.announce", func(v *View) {
			setMember(v, "c", func(m *Member) { m.DataID = "fresh" })
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), VoterSet{Voters: []Voter{{"b", dataOf("b")}, {"c", "fresh"}}, Wait: 1, Quorum: 2})}),
		rest("a voter whose agent is gone streams on", func(v *View) {
			v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
		}),
		step("a standby that lags too far is no voter (row H-130)", "sync.announce", func(v *View) {
			v.Policy.Sync.MaximumLag, v.Local.Walsenders = 10, []Walsender{{Name: "b", State: "streaming", LSN: 100}, {Name: "c", State: "streaming", LSN: 80}}
		}, WriteSync{State: both}),
		step("nobody is left: that is published first", "sync.loosen", dropped("b", "c"), WriteSync{State: syncOf()}),
		step("nobody is left, which is published: commits wait no more", "sync.relax", func(v *View) { dropped("b", "c")(v); publish(v, syncOf()) }, SetSync{}),
		rest("nobody is left, and the mode is strict: commits wait", func(v *View) { dropped("b", "c")(v); v.Policy.Sync.Strict = true }),
		rest("a voter frozen against this leader is given longer to come back", func(v *View) { dropped("b", "c")(v); cast(v, voteOf("b", 100), voteOf("c", 90)) }),
		step("strict from the start, with nobody", "sync.apply", func(v *View) {
			dropped("b", "c")(v)
			publish(v, syncOf())
			v.Local.Sync, v.Policy.Sync.Strict = LocalSync{Known: true}, true
		}, SetSync{Setting: anyOf(1, StrictPlaceholder)}),
		step("strict, and the setting is gone under a published set", "sync.apply", func(v *View) {
			dropped("b", "c")(v)
			v.Local.Sync, v.Policy.Sync.Strict = LocalSync{Known: true}, true
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		step("a setting does not change while a write of the key may arrive", "sync.settle", func(v *View) {
			dropped("b", "c")(v)
			publish(v, syncOf())
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}, WriteSync{State: syncOf()}),
		step("a write of the key that has arrived is settled", "sync.relax", func(v *View) {
			dropped("b", "c")(v)
			publish(v, syncOf())
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev - 1}
		}, SetSync{}),
		step("nothing is to change, but a removal of the key from before the mode was on again may arrive", "sync.settle", func(v *View) {
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}, WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		rest("a snapshot from before the takeover shows the key of another, which is not written again", func(v *View) {
			s := syncOf()
			s.Leader = "b"
			publish(v, s)
			v.Store.Cluster.Revision = v.Own.Revision - 1
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}),
		rest("as long as the own copy of the data is not known, the key is not written again", func(v *View) {
			v.Local.DataID = ""
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}),
		step("the setting is proven anew although a write of the key may arrive", "sync.apply", func(v *View) {
			v.Local.Sync.InForce = false
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		step("the mode was switched off", "sync.turn_off", func(v *View) { v.Policy.Sync.Mode = SyncOff }, DeleteSync{}),
		step("the mode was switched off, and the key is gone", "sync.relax", func(v *View) {
			v.Policy.Sync.Mode, v.Store.Cluster.Sync = SyncOff, SyncState{}
		}, SetSync{}),
		rest("the mode is off, and the setting is the user's own", func(v *View) {
			v.Policy.Sync.Mode, v.Store.Cluster.Sync, v.Local.Sync = SyncOff, SyncState{}, LocalSync{Known: true, Foreign: true, Setting: anyOf(1, "x")}
		}),
		rest("the mode is off, and the setting is the user's own, in words that pgha uses, too", func(v *View) {
			v.Policy.Sync.Mode, v.Policy.Sync.Own, v.Store.Cluster.Sync = SyncOff, anyOf(1, "b", "c"), SyncState{}
		}),
		step("the mode was switched off, and the user's own setting is another", "sync.relax", func(v *View) {
			v.Policy.Sync.Mode, v.Policy.Sync.Own, v.Store.Cluster.Sync = SyncOff, anyOf(2, "b", "c"), SyncState{}
		}, SetSync{}),
		rest("what the server goes by is not known", func(v *View) { v.Local.Sync = LocalSync{}; v.Store.Cluster.Sync = SyncState{} }),
		rest("the own copy has no name yet", func(v *View) { v.Local.DataID = ""; v.Store.Cluster.Sync = SyncState{} }),
	}
}

// patroniRows are those of a set with a Patroni in it.
func patroniRows() []row {
	mixed := func(f func(*View)) func(*View) {
		return func(v *View) {
			setMember(v, "c", func(m *Member) { m.PghaVersion, m.DataID = "", "" })
			if f != nil {
				f(v)
			}
		}
	}
	goal := SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}}
	unmet := SyncState{Leader: "a", Quorum: 2, Standbys: []string{"b", "c"}} // as a Patroni asks for while no standby has everything
	step := func(name string, id RuleID, with func(*View), a Action) row {
		return row{name: name, view: syncLeader(), rule: "leader.steady", with: mixed(with), want: []Action{a}, also: []RuleID{id}}
	}
	rest := func(name string, with func(*View)) row {
		return row{name: name, view: syncLeader(), rule: "leader.steady", with: mixed(with)}
	}
	return []row{
		step("a voter turned out to be a Patroni: first nobody else may lead", "sync.activate", nil, WriteSync{State: syncOf()}),
		step("with Patroni members the setting comes while nobody else may lead", "sync.apply", func(v *View) { publish(v, syncOf()); v.Local.Sync = LocalSync{Known: true} },
			SetSync{Setting: anyOf(1, "b", "c")}),
		step("with Patroni members the set is published without pgha's part", "sync.confirm", func(v *View) { publish(v, syncOf()) }, WriteSync{State: goal}),
		rest("with Patroni members the set waits for the barrier", func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 101 }),
		rest("a set with Patroni members is at rest", func(v *View) { publish(v, goal) }),
		step("a set with Patroni members is proven anew", "sync.apply", func(v *View) { publish(v, goal); v.Local.Sync.InForce = false }, SetSync{Setting: anyOf(1, "b", "c")}),
		step("a set with Patroni members changes by way of nobody", "sync.activate", func(v *View) { publish(v, goal); v.Policy.Sync.Nodes = 2 }, WriteSync{State: syncOf()}),
		rest("strict, and all Patroni members are gone: commits wait", func(v *View) {
			publish(v, goal)
			v.Policy.Sync.Strict, v.Local.Walsenders, v.Local.Streamed = true, nil, nil
		}),
		step("and a write of the key may arrive: what a Patroni asked for, more votes than there are voters, is written once more", "sync.settle", func(v *View) {
			publish(v, unmet)
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
			v.Policy.Sync.Strict, v.Local.Walsenders, v.Local.Streamed = true, nil, nil
		}, WriteSync{State: unmet}),
	}
}

func freezeRows() []row {
	freeze := []Action{FreezeServer{Epoch: 1, LeaderRevision: leaderRev, Leader: "a"}}
	alone := func(v *View) { publish(v, syncOf(setOf(1, "b"))) }
	again := func(v *View) { v.LeaderHeartbeat.HeardAt, v.LeaderHeartbeat.Silent = testNow, 0 }
	noTrouble := func(name string, with func(*View)) row {
		return row{name: name, view: lostVoter(), rule: "member.steady", with: with}
	}
	return []row{
		{name: "the leader is lost: the others are asked", view: lostVoter(), rule: "freeze.probe", trouble: true, want: []Action{ProbePeers{}}},
		{name: "the others still reach the leader", view: lostVoter(), rule: "freeze.probe", trouble: true, with: func(v *View) { heard(v) }, wake: freezeWake},
		{
			name: "the others still reach the leader, and an operator asks for something", view: lostVoter(), rule: "member.restart_command",
			with: func(v *View) { heard(v); v.Commands = []Command{{Kind: CommandRestart, ID: 7}} }, want: []Action{RestartServer{Command: 7}},
		},
		noTrouble("two unanswered questions are no loss", func(v *View) { v.LeaderHeartbeat.Silent = 2 }),
		noTrouble("a short silence is no loss", func(v *View) { v.LeaderHeartbeat.HeardAt = testNow - 600*time.Millisecond }),
		noTrouble("the silence of an earlier leader is no loss", func(v *View) { v.LeaderHeartbeat.Revision = leaderRev - 1 }),
		noTrouble("an agent that has just started has not been asking for long", func(v *View) { v.LeaderHeartbeat.HeardAt, v.Store.SeenAt = 0, testNow-100*time.Millisecond }),
		noTrouble("no vote where takeovers rest on time", func(v *View) { v.Policy.Sync.TimeOnly = true }),
		noTrouble("no vote while paused", func(v *View) { v.Policy.Pause = true }),
		noTrouble("no vote in a set that a Patroni wrote", func(v *View) { v.Store.Cluster.Sync.QuorumConfig = nil }),
		noTrouble("no vote with another copy of the data", func(v *View) { v.Local.DataID = "fresh" }),
		noTrouble("no vote for one outside the set", func(v *View) { publish(v, syncOf(setOf(1, "c"))) }),
		noTrouble("no vote against a Patroni that led since", func(v *View) { v.Store.Cluster.Leader.ModRevision = 95; v.LeaderHeartbeat.Revision = 95 }),
		noTrouble("no freeze right after one that came to nothing", func(v *View) { v.Local.Freeze = Freeze{Fruitless: 1, LastThaw: testNow - time.Second} }),
		{name: "the others have lost it, too", view: lostVoter(), rule: "freeze.freeze", trouble: true, with: func(v *View) { heard(v, "c") }, want: freeze},
		{
			name: "a vote says that its caster has lost it", view: lostVoter(), rule: "freeze.freeze", trouble: true,
			with: func(v *View) { cast(v, voteOf("c", 90)) }, want: freeze,
		},
		{
			name: "one that could decide alone needs another's word", view: lostVoter(), rule: "freeze.probe", trouble: true, wake: freezeWake,
			with: func(v *View) { alone(v); heard(v) },
		},
		{name: "one that could decide alone has another's word", view: lostVoter(), rule: "freeze.freeze", trouble: true, with: func(v *View) { alone(v); heard(v, "c") }, want: freeze},
		{
			name: "one that could decide alone, and hears nobody of those that are there", view: lostVoter(), rule: "freeze.probe", trouble: true, wake: freezeWake,
			with: func(v *View) {
				alone(v)
				v.Probes = Probes{StartedAt: testNow - 150*time.Millisecond, DoneAt: testNow - 50*time.Millisecond}
			},
		},
		{
			name: "one that could decide alone, and there is nobody else", view: lostVoter(), rule: "freeze.freeze", trouble: true, want: freeze,
			with: func(v *View) {
				alone(v)
				v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
				v.Probes = Probes{StartedAt: testNow - 150*time.Millisecond, DoneAt: testNow - 50*time.Millisecond}
			},
		},
		{name: "the key is gone for good: nobody needs to be asked", view: syncVoter(), rule: "freeze.freeze", trouble: true, with: gone, want: freeze},
		{
			name: "the key is gone, and commits were acknowledged by its holder alone", view: syncVoter(), rule: "race.not_eligible", trouble: true, says: "only a may lead it",
			with: func(v *View) { gone(v); publish(v, syncOf()) },
		},
		{
			name: "the key is gone, and commits waited for others", view: syncVoter(), rule: "race.not_eligible", trouble: true, says: "not in its set",
			with: func(v *View) { gone(v); publish(v, syncOf(setOf(1, "c"))) },
		},
		{
			name: "the key went during a pause that ended a moment ago: its holder may come back", view: syncVoter(), rule: "race.wait_resumed", wake: raceRetry,
			with: func(v *View) { gone(v); v.Store.ResumedAt = testNow - time.Millisecond },
		},
		{
			name: "the leader gave the key up: no silence is waited for", view: syncVoter(), rule: "freeze.freeze", trouble: true, want: freeze,
			with: func(v *View) {
				gone(v)
				v.Store.Vacancy.LeaseGone = No
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "a", ModRevision: 96}
			},
		},
		{
			name: "the key was deleted, and its holder answers", view: syncVoter(), rule: "race.wait_lease",
			with: func(v *View) { gone(v); v.Store.Vacancy.LeaseGone = No }, want: []Action{AskLease{Lease: leaseOf("a")}, ProbePeers{}},
		},
		{name: "recorded, not proven", view: frozenVoter(), rule: "freeze.prove", with: func(v *View) { v.Local.Freeze.Proven = false }, want: freeze},
		{
			name: "not proven: the archive takes its time", view: frozenVoter(), rule: "freeze.prove", want: freeze,
			with: func(v *View) { v.Local.Freeze.Proven, v.Local.RestoringSince = false, testNow-restoreTimeout },
		},
		{
			name: "not proven: the archive hangs", view: frozenVoter(), rule: "freeze.restore_hangs", trouble: true, want: []Action{StopServer{Hangs: true}},
			with: func(v *View) { v.Local.Freeze.Proven, v.Local.RestoringSince = false, testNow-restoreTimeout-1 },
		},
		{
			name: "proven: the vote", view: frozenVoter(), rule: "freeze.vote",
			want: []Action{CastVote{Vote: Vote{Name: "b", Data: dataOf("b"), Epoch: 1, LeaderRevision: leaderRev, Timeline: 1, LSN: 100}}},
		},
		{
			name: "an own vote of an earlier leader epoch is replaced", view: frozenVoter(), rule: "freeze.vote",
			with: func(v *View) { old := voteOf("b", 50); old.LeaderRevision = leaderRev - 9; cast(v, old) },
			want: []Action{CastVote{Vote: Vote{Name: "b", Data: dataOf("b"), Epoch: 1, LeaderRevision: leaderRev, Timeline: 1, LSN: 100}}},
		},
		{name: "one vote of two", view: frozenVoter(), rule: "freeze.wait_votes", trouble: true, with: func(v *View) { cast(v, voteOf("b", 100)) }},
		{name: "both votes", view: winner(), rule: "freeze.acquire", want: victory(leaderRev, voteOf("b", 100), voteOf("c", 90))},
		{
			name: "both votes, and both logs end at the same place: each of the two has everything", view: frozenVoter(), rule: "freeze.acquire",
			with: func(v *View) { cast(v, voteOf("b", 100), voteOf("c", 100)) },
			want: []Action{func() Action {
				t := victory(leaderRev, voteOf("b", 100), voteOf("c", 100))[0].(TakeOver)
				t.Sync.QuorumConfig.Sets[0].Quorum = 1
				return t
			}()},
		},
		{name: "both votes, the key gone", view: winner(), rule: "freeze.acquire", with: gone, want: victory(0, voteOf("b", 100), voteOf("c", 90))},
		{
			name: "a promise bars no takeover by votes", view: winner(), rule: "freeze.acquire", with: func(v *View) { v.Fencer.PromiseUntil = testNow + time.Minute },
			want: victory(leaderRev, voteOf("b", 100), voteOf("c", 90)),
		},
		{
			name: "the other holds more", view: frozenVoter(), rule: "freeze.yield", says: "left to c",
			with: func(v *View) { cast(v, voteOf("b", 100), voteOf("c", 101)) },
		},
		{
			name: "the other holds more, does nothing, and is needed", view: frozenVoter(), rule: "freeze.wait_votes", trouble: true, says: "holds more",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 101))
				v.Local.Freeze.Since = testNow - 1500*time.Millisecond
			},
		},
		{
			name: "the other holds more, does nothing, and is not needed", view: frozenVoter(), rule: "freeze.acquire", want: []Action{TakeOver{
				LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}, Over: leaderRev,
				Votes: []Vote{voteOf("b", 100), voteOf("d", 90)},
				Sync:  SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{inheriting(2, "b", "c", "d"), setOf(2, "c", "d")}}},
			}},
			with: func(v *View) {
				publish(v, syncOf(setOf(2, "b", "c", "d")))
				cast(v, voteOf("b", 100), voteOf("c", 101), voteOf("d", 90))
				v.Local.Freeze.Since = testNow - 1500*time.Millisecond
			},
		},
		{
			name: "the other is as far and preferred", view: frozenVoter(), rule: "freeze.yield", says: "left to c",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 100))
				setMember(v, "c", func(m *Member) { m.Tags.FailoverPriority = 2 })
			},
		},
		{
			name: "the other is as far and named by an operator", view: frozenVoter(), rule: "freeze.yield", says: "left to c",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 100))
				v.Self.Tags.FailoverPriority = 2
				v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "c", ModRevision: 90}
			},
		},
		{
			name: "the votes suffice, and this member must not lead", view: winner(), rule: "freeze.wait_votes", trouble: true, says: "nofailover",
			with: func(v *View) { v.Self.Tags.NoFailover = true },
		},
		{
			name: "a vote with another copy of the data is none", view: frozenVoter(), rule: "freeze.wait_votes", trouble: true,
			with: func(v *View) { other := voteOf("c", 90); other.Data = "fresh"; cast(v, voteOf("b", 100), other) },
		},
		{
			name: "a vote against an earlier key of the same leader epoch is none", view: frozenVoter(), rule: "freeze.wait_votes", trouble: true,
			with: func(v *View) { other := voteOf("c", 90); other.LeaderRevision--; cast(v, voteOf("b", 100), other) },
		},
		{
			name: "a vote from a branch that was left aside is none (hole 17)", view: frozenVoter(), rule: "freeze.wait_votes", trouble: true,
			with: func(v *View) {
				dead := voteOf("c", 300)
				dead.Timeline = 2
				v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = 1, 3
				cast(v, voteOf("b", 100), dead)
			},
		},
		{
			name: "a vote from the past counts", view: frozenVoter(), rule: "freeze.acquire",
			with: func(v *View) {
				v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = 2, 3
				v.Local.Freeze.Timeline, v.Local.Timeline = 2, 2
				own := voteOf("b", 100)
				own.Timeline = 2
				cast(v, own, voteOf("c", 300))
			},
			want: []Action{func() Action {
				own := voteOf("b", 100)
				own.Timeline = 2
				t := victory(leaderRev, own, voteOf("c", 300))[0].(TakeOver)
				t.LeaderEpoch.ParentTimeline, t.LeaderEpoch.NextTimeline = 2, 4
				return t
			}()},
		},
		{
			name: "a vote from the past does not win", view: frozenVoter(), rule: "freeze.wait_votes", trouble: true, says: "timeline 1",
			with: func(v *View) {
				v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = 2, 3
				cast(v, voteOf("b", 100), voteOf("c", 90))
			},
		},
		{
			name: "while two sets are published both quorums are needed", view: winner(), rule: "freeze.wait_votes", trouble: true,
			with: func(v *View) { publish(v, syncOf(setOf(1, "b", "c"), setOf(1, "b", "d"))) },
		},
		{
			name: "the leader answers again", view: winner(), rule: "freeze.withdraw", trouble: true, with: again, says: "answers again",
			want: []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "too few voted for too long", view: frozenVoter(), rule: "freeze.withdraw", trouble: true, says: "too few",
			with: func(v *View) { cast(v, voteOf("b", 100)); v.Local.Freeze.Since = testNow - freezeLimit - 1 },
			want: []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "a vote of unknown outcome is shut out first", view: frozenVoter(), rule: "freeze.withdraw", trouble: true,
			with: func(v *View) { again(v); v.Local.Freeze.VoteSent = true }, want: []Action{WithdrawVote{LeaderRevision: leaderRev}},
		},
		{
			name: "a vote that stands without a freeze (a lost directory)", view: syncVoter(), rule: "freeze.withdraw", trouble: true,
			with: func(v *View) { v.Local.Data, v.Local.Server = DataEmpty, ServerDown; cast(v, voteOf("b", 100)) },
			want: []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "a Patroni replaced the leader while a vote stands", view: winner(), rule: "freeze.withdraw_replaced",
			with: func(v *View) { v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: 99} },
			want: []Action{WithdrawVote{Revision: 71}},
		},
		{
			name: "withdrawn: the server is freed", view: frozenVoter(), rule: "freeze.thaw",
			with: func(v *View) { again(v); cast(v, Vote{Name: "b", ModRevision: 80}) }, want: []Action{Thaw{Why: "the leader answers again"}},
		},
		{name: "never voted: the server is freed", view: frozenVoter(), rule: "freeze.thaw", with: again, want: []Action{Thaw{Why: "the leader answers again"}}},
		{
			name: "paused: the server is freed", view: frozenVoter(), rule: "freeze.thaw", with: func(v *View) { v.Policy.Pause = true },
			want: []Action{Thaw{Why: "the cluster is paused"}},
		},
		{
			name: "a frozen server that is down is started to follow nobody", view: frozenVoter(), rule: "freeze.start",
			with: func(v *View) { v.Local.Server, v.Local.Role = ServerDown, RoleUnknown }, want: []Action{StartStandby{}},
		},
		{
			name: "a frozen server that failed to start", view: frozenVoter(), rule: "freeze.start", trouble: true,
			with: func(v *View) {
				v.Local.Server, v.Local.Role = ServerDown, RoleUnknown
				v.Results = []JobResult{failed(JobStart, ClassEnv, 2, time.Second)}
			},
		},
		{name: "a frozen server on its way up", view: frozenVoter(), rule: "freeze.wait_server", with: func(v *View) { v.Local.Server = ServerStarting }, wake: time.Second},
		{
			name: "a new leader epoch: the new leader is followed although the vote still stands", view: winner(), rule: "member.follow",
			with: func(v *View) { epoch2(v) }, want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}, WithdrawVote{Revision: 71}}, also: []RuleID{"reconcile.old_vote"},
		},
		{
			name: "streaming from the new leader, the old vote is cleared away", view: syncVoter(), rule: "member.steady",
			with: func(v *View) {
				epoch2(v)
				cast(v, voteOf("b", 100))
				v.Local.Upstream, v.Local.UpstreamConnURL = "c", urlOf("c")
			},
			want: []Action{WithdrawVote{Revision: 71}}, also: []RuleID{"reconcile.old_vote"},
		},
		{
			name: "told to stop: the vote is withdrawn", view: winner(), rule: "stop.withdraw_vote",
			with: func(v *View) { v.Stopping, v.Local.Server = true, ServerDown }, want: []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "told to stop while nobody leads: the vote is withdrawn", view: winner(), rule: "stop.withdraw_vote",
			with: func(v *View) { gone(v); v.Stopping, v.Local.Server = true, ServerDown }, want: []Action{WithdrawVote{Revision: 71}},
		},
		{
			name: "told to stop, and etcd does not answer: the vote stays", view: winner(), rule: "stop.done",
			with: func(v *View) { v.Stopping, v.Local.Server, v.Store.FreshAt = true, ServerDown, testNow-time.Hour },
		},
	}
}

// epoch2 lets c begin the next leader epoch.
func epoch2(v *View) {
	v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
	v.Store.Cluster.LeaderEpoch = LeaderEpoch{Epoch: 2, Holder: "c", ModRevision: 95, Lease: leaseOf("c"), NextTimeline: 2, ParentTimeline: 1}
	setMember(v, "c", func(m *Member) { m.Role = "primary" })
}

func TestStrictModeWithoutStandbysIsSaid(t *testing.T) {
	v := syncLeader()
	v.Policy.Sync.Strict = true
	if CommitsWait(v) {
		t.Error("there are standbys")
	}
	for _, name := range []string{"b", "c"} {
		setMember(&v, name, func(m *Member) { m.Tags.NoSync = true })
	}
	if !CommitsWait(v) {
		t.Error("no standby is left that commits could wait for")
	}
	if v.Policy.Sync.Strict = false; CommitsWait(v) {
		t.Error("without strict mode they do not wait")
	}
}

// The steps are pgha's own, and they end where Patroni's do (rows H-157 to H-167).
func TestAQuorumSetEndsWhereThatOfPatroniDoes(t *testing.T) {
	for _, c := range []struct {
		row          string
		names        string // of the set before; each letter is a standby
		wait         int
		streams      string
		nodes        int
		then         string
		quorum, sync int
	}{
		{"H-157", "", 0, "b", 1, "b", 0, 1},
		{"H-160", "", 0, "bc", 1, "bc", 1, 1},
		{"H-161", "bc", 1, "bc", 1, "bc", 1, 1},
		{"H-162", "bc", 1, "bc", 2, "bc", 0, 2},
		{"H-163", "bc", 2, "bc", 1, "bc", 1, 1},
		{"H-164", "bc", 1, "bcd", 1, "bcd", 2, 1},
		{"H-165", "bc", 1, "b", 1, "b", 0, 1},
		{"H-166", "bc", 2, "b", 2, "b", 0, 1},
		{"H-167", "bc", 1, "", 1, "", 0, 0},
	} {
		v := syncLeader()
		d := v.Store.Cluster.Members[1]
		d.Name, d.DataID = "d", dataOf("d")
		v.Store.Cluster.Members = append(v.Store.Cluster.Members, d)
		v.Policy.Sync.Nodes, v.Local.Walsenders = c.nodes, nil
		for i := range v.Local.Streamed {
			v.Local.Streamed[i].At = testNow - 3*time.Second
		}
		for name := range strings.SplitSeq(c.streams, "") {
			v.Local.Walsenders = append(v.Local.Walsenders, Walsender{Name: name, State: "streaming", LSN: 100})
			v.Local.Slots = append(v.Local.Slots, physical(name))
		}
		publish(&v, syncOf())
		v.Local.Sync = LocalSync{Known: true, InForce: true}
		if before := strings.Split(c.names, ""); c.wait > 0 {
			publish(&v, syncOf(setOf(c.wait, before...)))
			v.Local.Sync.Setting, v.Local.Sync.Barrier = anyOf(c.wait, before...), 90
		}
		var steps []syncMove
		for step := nextSyncStep(&v); step.move != syncIdle && len(steps) < 9; step = nextSyncStep(&v) {
			switch a := step.action().(type) {
			case WriteSync:
				publish(&v, a.State)
			case SetSync:
				v.Local.Sync = LocalSync{Known: true, InForce: true, Setting: a.Setting, Barrier: 95}
			}
			steps = append(steps, step.move)
		}
		key, now := v.Store.Cluster.Sync, v.Local.Sync.Setting
		if got := strings.Join(key.Standbys, ""); got != c.then || key.Quorum != c.quorum || strings.Join(now.Names, "") != c.then || now.Wait != c.sync {
			t.Errorf("%s: after %v the key says %q with quorum %d, and commits wait for %d of %v", c.row, steps, got, key.Quorum, now.Wait, now.Names)
		}
	}
}
