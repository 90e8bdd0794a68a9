package election

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// wonSync returns the sync key with which b takes over from a, whose set was {b, c}.
func wonSync() SyncState {
	next := setOf(1, "c")
	return SyncState{Leader: "b", QuorumConfig: &QuorumConfig{
		Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{inheriting(2, "b", "c"), next},
	}}
}

func wonFailover(over int64, votes ...Vote) []Action {
	return []Action{QuorumFailover{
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
						v.Local.Walsenders = append(append([]Walsender{}, v.Local.Walsenders[:i]...),
							v.Local.Walsenders[i+1:]...)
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
	// promoted models a recent promotion after which these standbys have connected.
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
		rest("a healthy synchronous leader", nil),
		step("the mode was just enabled", "sync.activate",
			func(v *View) { v.Store.Cluster.Sync, v.Local.Sync = SyncState{}, pgstate.LocalSync{Known: true} },
			WriteSync{State: syncOf()}),
		step("Patroni wrote the key", "sync.activate", func(v *View) { v.Store.Cluster.Sync.QuorumConfig = nil },
			WriteSync{State: syncOf()}),
		step("the key has another data ID", "sync.activate", func(v *View) {
			publish(v, SyncState{Leader: "a", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: "old", Sets: []VoterSet{setOf(1, "b", "c")}}})
		}, WriteSync{State: syncOf()}),
		step("the first setting is applied while only the leader may lead", "sync.apply", func(v *View) {
			publish(v, syncOf())
			v.Local.Sync = pgstate.LocalSync{Known: true}
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		step("the first set is confirmed", "sync.confirm", func(v *View) { publish(v, syncOf()) },
			WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		rest("the first set waits until a voter reaches the barrier",
			func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 101 }),
		rest("a set is not confirmed without a barrier",
			func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 0 }),
		rest("a recently disconnected voter stays in the set", func(v *View) {
			dropped("c")(v)
			v.Local.Streamed[1].At = testNow - time.Second
		}),
		step("both sets are published when a voter is lost", "sync.announce", dropped("c"), WriteSync{State: both}),
		step("an unknown standby uses a voter's name and cannot be distinguished", "sync.announce",
			func(v *View) { v.Local.AmbiguousNames = []string{"c"} }, WriteSync{State: both}),
		step("an unknown standby uses the name of a voter whose agent is down", "sync.announce", func(v *View) {
			v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
			v.Local.AmbiguousNames = []string{"c"}
		}, WriteSync{State: both}),
		step("the setting is applied once both sets are published", "sync.apply",
			func(v *View) { dropped("c")(v); publish(v, both) },
			SetSync{Setting: anyOf(1, "b")}),
		step("the setting is written but not proven", "sync.apply", func(v *View) {
			dropped("c")(v)
			publish(v, both)
			v.Local.Sync = pgstate.LocalSync{Known: true, Setting: anyOf(1, "b")}
		}, SetSync{Setting: anyOf(1, "b")}),
		step("the new voters have reached the barrier", "sync.confirm", func(v *View) {
			dropped("c")(v)
			publish(v, both)
			v.Local.Sync.Setting = anyOf(1, "b")
		}, WriteSync{State: syncOf(setOf(1, "b"))}),
		rest("the new voters are behind the barrier", func(v *View) {
			dropped("c")(v)
			publish(v, both)
			v.Local.Sync.Setting, v.Local.Sync.Barrier = anyOf(1, "b"), 101
		}),
		step("the old set is wanted again before the new one is applied", "sync.confirm",
			func(v *View) { publish(v, both) },
			WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		step("a set that was never applied is omitted from the next announcement", "sync.announce", func(v *View) {
			publish(v, both)
			v.Policy.Sync.Nodes = 2
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(2, "b", "c"))}),
		step("a set that may be in effect is not omitted", "sync.announce", func(v *View) {
			publish(v, both)
			v.Policy.Sync.Nodes, v.Local.Sync.Applied = 2, false
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(1, "b"), setOf(2, "b", "c"))}),
		step("mode on selects the configured number", "sync.announce", func(v *View) { v.Policy.Sync.Mode = SyncOn },
			WriteSync{State: both}),
		step("mode on, with sync_priority", "sync.announce", func(v *View) {
			v.Policy.Sync.Mode = SyncOn
			setMember(v, "c", func(m *Member) { m.Tags.SyncPriority = 2 })
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(1, "c"))}),
		step("mode on prefers another zone", "sync.announce", func(v *View) {
			v.Policy.Sync.Mode = SyncOn
			inZones(v, "east", "east", "west")
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(1, "c"))}),
		step("sync_priority outranks the zone", "sync.announce", func(v *View) {
			v.Policy.Sync.Mode = SyncOn
			inZones(v, "east", "east", "west")
			setMember(v, "b", func(m *Member) { m.Tags.SyncPriority = 2 })
		}, WriteSync{State: both}),
		step("a quorum leaves out the leader's zone", "sync.announce", func(v *View) { inZones(v, "east", "east", "west") },
			WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(1, "c"))}),
		step("the leader's zone fills a set that is too small", "sync.announce", func(v *View) {
			v.Policy.Sync.Nodes = 2
			inZones(v, "east", "east", "west")
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), setOf(2, "b", "c"))}),
		rest("a quorum within one zone has all standbys", func(v *View) { inZones(v, "east", "east", "east") }),
		rest("an unknown zone does not exclude a standby", func(v *View) { inZones(v, "east", "east", "") }),
		step("the same set with a priority-based setting", "sync.apply", func(v *View) {
			v.Policy.Sync.Mode, v.Policy.Sync.Nodes = SyncOn, 2
			publish(v, syncOf(setOf(2, "b", "c")))
		},
			SetSync{Setting: pgstate.SyncSetting{Wait: 2, Names: []string{"b", "c"}}}),
		step("the barrier is read again after a voter was recloned", "sync.apply", func(v *View) {
			publish(v, syncOf())
			v.Local.Sync.DataIDs = []pgstate.Voter{{Name: "b", Data: "old"}, {Name: "c", Data: dataOf("c")}}
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		rest("a voter whose agent is down is not proven repeatedly", func(v *View) {
			v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
			v.Local.Sync.DataIDs = VotersOfSetting(v.Local.Sync.Setting, v.Store.Cluster)
		}),
		step("no wait for a voter that never connected once others have", "sync.announce", func(v *View) {
			dropped("c")(v)
			v.Local.Streamed = v.Local.Streamed[:1]
		}, WriteSync{State: both}),
		rest("a new leader waits for its voters to connect", promoted()),
		rest("the first voter of a new leader is still catching up",
			promoted(Walsender{Name: "b", State: "catchup", LSN: 80})),
		rest("a base backup does not count as a connected voter",
			promoted(Walsender{Name: "pg_basebackup", State: "backup"})),
		rest("an archiving WAL receiver does not count as a connected voter",
			promoted(Walsender{Name: "pg_receivewal", State: "streaming", LSN: 100})),
		rest("a nosync standby does not count as a connected voter", func(v *View) {
			promoted(Walsender{Name: "d", State: "streaming", LSN: 100})(v)
			d := v.Store.Cluster.Members[1]
			d.Name, d.DataID, d.Tags.NoSync = "d", dataOf("d"), true
			v.Store.Cluster.Members = append(v.Store.Cluster.Members, d)
			v.Local.Slots = append(v.Local.Slots, physical("d"))
		}),
		step("a new leader stops waiting once one voter has connected", "sync.announce",
			promoted(Walsender{Name: "b", State: "streaming", LSN: 100}), WriteSync{State: both}),
		step("a voter whose agent is down counts as connected", "sync.announce", func(v *View) {
			promoted(Walsender{Name: "b", State: "streaming", LSN: 100})(v)
			v.Store.Cluster.Members = slices.DeleteFunc(v.Store.Cluster.Members,
				func(m Member) bool { return m.Name == "b" })
		}, WriteSync{State: both}),
		step("a new leader whose first voter catches up for too long", "sync.loosen", func(v *View) {
			promoted(Walsender{Name: "b", State: "catchup", LSN: 80})(v)
			v.Results[0].At = testNow - 3*time.Second
		}, WriteSync{State: syncOf()}),
		step("the setting is proven again after an agent restart", "sync.apply",
			func(v *View) { v.Local.Sync.Applied, v.Local.Sync.Barrier = false, 0 },
			SetSync{Setting: anyOf(1, "b", "c")}),
		step("the setting was changed externally", "sync.apply", func(v *View) { v.Local.Sync.Foreign = true },
			SetSync{Setting: anyOf(1, "b", "c")}),
		step("the fields that Patroni members read are wrong", "sync.confirm",
			func(v *View) { v.Store.Cluster.Sync.Quorum = 0 }, WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		step("a standby tagged nosync is not a voter", "sync.announce",
			func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.NoSync = true }) }, WriteSync{State: both}),
		step("an ineligible standby is not a voter while there are better ones (row H-145)", "sync.announce",
			func(v *View) {
				setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true })
			}, WriteSync{State: both}),
		step("a recloned voter is a different voter", "sync.announce", func(v *View) {
			setMember(v, "c", func(m *Member) { m.DataID = "fresh" })
		}, WriteSync{State: syncOf(setOf(1, "b", "c"), VoterSet{Voters: []pgstate.Voter{{Name: "b", Data: dataOf("b")}, {Name: "c", Data: "fresh"}}, Wait: 1, Quorum: 2})}),
		rest("a voter whose agent is down keeps streaming", func(v *View) {
			v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
		}),
		step("a standby that lags too far is not a voter (row H-130)", "sync.announce", func(v *View) {
			v.Policy.Sync.MaximumLag, v.Local.Walsenders = 10, []Walsender{{Name: "b", State: "streaming", LSN: 100}, {Name: "c", State: "streaming", LSN: 80}}
		}, WriteSync{State: both}),
		step("the loss of all standbys is published first", "sync.loosen", dropped("b", "c"), WriteSync{State: syncOf()}),
		step("commits stop waiting once the loss of all standbys is published", "sync.relax",
			func(v *View) { dropped("b", "c")(v); publish(v, syncOf()) }, SetSync{}),
		rest("commits block in strict mode without standbys",
			func(v *View) { dropped("b", "c")(v); v.Policy.Sync.Strict = true }),
		step("a waiver of strict mode removes the lost standbys first", "sync.loosen",
			func(v *View) { dropped("b", "c")(v); waive(v) }, WriteSync{State: waived(syncOf())}),
		step("commits stop waiting under a waiver", "sync.relax",
			func(v *View) { dropped("b", "c")(v); publish(v, syncOf()); waive(v) }, SetSync{}),
		step("a waiver ends while there are synchronous standbys", "sync.confirm", waive,
			WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		rest("a voter frozen against this leader gets a longer grace period",
			func(v *View) { dropped("b", "c")(v); cast(v, voteOf("b", 100), voteOf("c", 90)) }),
		step("strict mode starts without standbys", "sync.apply", func(v *View) {
			dropped("b", "c")(v)
			publish(v, syncOf())
			v.Local.Sync, v.Policy.Sync.Strict = pgstate.LocalSync{Known: true}, true
		}, SetSync{Setting: anyOf(1, StrictPlaceholder)}),
		step("strict mode with a missing setting under a published set", "sync.apply", func(v *View) {
			dropped("b", "c")(v)
			v.Local.Sync, v.Policy.Sync.Strict = pgstate.LocalSync{Known: true}, true
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		step("the setting does not change while a write of the key is in flight", "sync.settle", func(v *View) {
			dropped("b", "c")(v)
			publish(v, syncOf())
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}, WriteSync{State: syncOf()}),
		step("a write of the key that has arrived is settled", "sync.relax", func(v *View) {
			dropped("b", "c")(v)
			publish(v, syncOf())
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev - 1}
		}, SetSync{}),
		step("the key is rewritten if an earlier deletion may be in flight", "sync.settle", func(v *View) {
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}, WriteSync{State: syncOf(setOf(1, "b", "c"))}),
		rest("another leader's key in a snapshot from before the failover is not rewritten", func(v *View) {
			s := syncOf()
			s.Leader = "b"
			publish(v, s)
			v.Store.Cluster.Revision = v.LeaderLease.Revision - 1
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}),
		rest("the key is not rewritten while the local data ID is unknown", func(v *View) {
			v.Local.DataID = ""
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}),
		step("the setting is proven again while a write of the key is in flight", "sync.apply", func(v *View) {
			v.Local.Sync.Applied = false
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
		}, SetSync{Setting: anyOf(1, "b", "c")}),
		step("the mode was disabled", "sync.turn_off", func(v *View) { v.Policy.Sync.Mode = SyncOff }, DeleteSync{}),
		step("the mode was disabled and the key is deleted", "sync.relax", func(v *View) {
			v.Policy.Sync.Mode, v.Store.Cluster.Sync = SyncOff, SyncState{}
		}, SetSync{}),
		rest("the mode is off and the setting is the user's", func(v *View) {
			v.Policy.Sync.Mode, v.Store.Cluster.Sync, v.Local.Sync = SyncOff, SyncState{}, pgstate.LocalSync{Known: true, Foreign: true, Setting: anyOf(1, "x")}
		}),
		rest("the mode is off and the user's setting has a form that pgha also writes", func(v *View) {
			v.Policy.Sync.Mode, v.Policy.Sync.UserSetting, v.Store.Cluster.Sync = SyncOff, anyOf(1, "b", "c"), SyncState{}
		}),
		step("the mode was disabled and the user's setting differs", "sync.relax", func(v *View) {
			v.Policy.Sync.Mode, v.Policy.Sync.UserSetting, v.Store.Cluster.Sync = SyncOff, anyOf(2, "b", "c"), SyncState{}
		}, SetSync{}),
		rest("the server's setting is unknown",
			func(v *View) { v.Local.Sync = pgstate.LocalSync{}; v.Store.Cluster.Sync = SyncState{} }),
		rest("the local data has no ID yet", func(v *View) { v.Local.DataID = ""; v.Store.Cluster.Sync = SyncState{} }),
	}
}

// patroniRows covers sets that include a Patroni member.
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
	// written by Patroni while no standby has caught up
	unmet := SyncState{Leader: "a", Quorum: 2, Standbys: []string{"b", "c"}}
	step := func(name string, id RuleID, with func(*View), a Action) row {
		return row{name: name, view: syncLeader(), rule: "leader.steady", with: mixed(with), want: []Action{a}, also: []RuleID{id}}
	}
	rest := func(name string, with func(*View)) row {
		return row{name: name, view: syncLeader(), rule: "leader.steady", with: mixed(with)}
	}
	return []row{
		step("a Patroni voter first requires the empty set", "sync.activate", nil, WriteSync{State: syncOf()}),
		step("with Patroni members the setting is applied under the empty set", "sync.apply",
			func(v *View) { publish(v, syncOf()); v.Local.Sync = pgstate.LocalSync{Known: true} },
			SetSync{Setting: anyOf(1, "b", "c")}),
		step("with Patroni members the set is published without pgha's part", "sync.confirm",
			func(v *View) { publish(v, syncOf()) }, WriteSync{State: goal}),
		rest("with Patroni members the set waits for the barrier",
			func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 101 }),
		rest("a set with Patroni members is steady", func(v *View) { publish(v, goal) }),
		step("a set with Patroni members is proven again", "sync.apply",
			func(v *View) { publish(v, goal); v.Local.Sync.Applied = false }, SetSync{Setting: anyOf(1, "b", "c")}),
		step("a set with Patroni members changes through the empty set", "sync.activate",
			func(v *View) { publish(v, goal); v.Policy.Sync.Nodes = 2 }, WriteSync{State: syncOf()}),
		rest("commits block in strict mode when all Patroni members are disconnected", func(v *View) {
			publish(v, goal)
			v.Policy.Sync.Strict, v.Local.Walsenders, v.Local.Streamed = true, nil, nil
		}),
		step("Patroni's unreachable quorum is rewritten while a write is in flight", "sync.settle", func(v *View) {
			publish(v, unmet)
			v.Store.SyncWrite = SyncWrite{Sent: true, Over: syncRev}
			v.Policy.Sync.Strict, v.Local.Walsenders, v.Local.Streamed = true, nil, nil
		}, WriteSync{State: unmet}),
	}
}

func freezeRows() []row {
	freeze := []Action{FreezeServer{Epoch: 1, LeaderRevision: leaderRev, Leader: "a"}}
	alone := func(v *View) { publish(v, syncOf(setOf(1, "b"))) }
	again := func(v *View) { v.LeaderHeartbeat.LastResponseAt, v.LeaderHeartbeat.Missed = testNow, 0 }
	noFreeze := func(name string, with func(*View)) row {
		return row{name: name, view: lostVoter(), rule: "member.steady", with: with}
	}
	return []row{
		{name: "the other members are probed when the leader is lost", view: lostVoter(), rule: "freeze.probe", problem: true, want: []Action{ProbePeers{}}},
		{
			name: "the other members are probed again at once while they may be about to lose the leader", view: lostVoter(),
			rule: "freeze.probe", problem: true, want: []Action{ProbePeers{}}, wake: firstProbeInterval,
			with: func(v *View) {
				probeLost(v)
				v.LeaderHeartbeat.LastResponseAt = testNow - v.Policy.Sync.FailoverTimeout - 100*time.Millisecond
			},
		},
		{name: "the other members still reach the leader", view: lostVoter(), rule: "freeze.probe", problem: true, with: func(v *View) { probeLost(v) }, wake: freezeWake},
		{
			name: "the other members still reach the leader, and an operator requests a restart", view: lostVoter(),
			rule: "member.restart_command",
			with: func(v *View) { probeLost(v); v.Commands = []Command{{Kind: CommandRestart, ID: 7}} },
			want: []Action{RestartServer{Command: 7}},
		},
		noFreeze("one missed heartbeat is tolerated", func(v *View) { v.LeaderHeartbeat.Missed = 1 }),
		noFreeze("an outage shorter than the failover timeout is tolerated",
			func(v *View) { v.LeaderHeartbeat.LastResponseAt = testNow - 600*time.Millisecond }),
		noFreeze("missed heartbeats of an earlier leader are ignored",
			func(v *View) { v.LeaderHeartbeat.Revision = leaderRev - 1 }),
		noFreeze("a newly started agent has not monitored the leader long enough",
			func(v *View) { v.LeaderHeartbeat.LastResponseAt, v.Store.SeenAt = 0, testNow-100*time.Millisecond }),
		noFreeze("no vote with failover by time", func(v *View) { v.Policy.Sync.TimeOnly = true }),
		noFreeze("no vote while paused", func(v *View) { v.Policy.Pause = true }),
		noFreeze("no vote in a set that a Patroni wrote", func(v *View) { v.Store.Cluster.Sync.QuorumConfig = nil }),
		noFreeze("no vote with another data ID", func(v *View) { v.Local.DataID = "fresh" }),
		noFreeze("no vote for a member outside the set", func(v *View) { publish(v, syncOf(setOf(1, "c"))) }),
		noFreeze("no vote against a later Patroni leader",
			func(v *View) { v.Store.Cluster.Leader.ModRevision = 95; v.LeaderHeartbeat.Revision = 95 }),
		noFreeze("no freeze right after an abandoned one",
			func(v *View) { v.Local.Freeze = Freeze{Abandoned: 1, LastThaw: testNow - time.Second} }),
		{name: "the other members have lost the leader too", view: lostVoter(), rule: "freeze.freeze", problem: true, with: func(v *View) { probeLost(v, "c") }, want: freeze},
		{
			name: "a vote shows that its member has lost the leader", view: lostVoter(), rule: "freeze.freeze",
			problem: true,
			with:    func(v *View) { cast(v, voteOf("c", 90)) }, want: freeze,
		},
		{
			name: "a quorum of one needs confirmation", view: lostVoter(), rule: "freeze.probe", problem: true,
			wake: freezeWake,
			with: func(v *View) { alone(v); probeLost(v) },
		},
		{name: "a quorum of one has confirmation", view: lostVoter(), rule: "freeze.freeze", problem: true, with: func(v *View) { alone(v); probeLost(v, "c") }, want: freeze},
		{
			name: "a quorum of one reaches no other member", view: lostVoter(), rule: "freeze.probe", problem: true,
			wake: freezeWake,
			with: func(v *View) {
				alone(v)
				v.Probes = Probes{StartedAt: testNow - 150*time.Millisecond, DoneAt: testNow - 50*time.Millisecond}
			},
		},
		{
			name: "a quorum of one has no other member", view: lostVoter(), rule: "freeze.freeze", problem: true,
			want: freeze,
			with: func(v *View) {
				alone(v)
				v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
				v.Probes = Probes{StartedAt: testNow - 150*time.Millisecond, DoneAt: testNow - 50*time.Millisecond}
			},
		},
		{name: "a proven vacancy needs no probe", view: syncVoter(), rule: "freeze.freeze", problem: true, with: expireLeader, want: freeze},
		{
			name: "vacant key, and commits were acknowledged without standbys", view: syncVoter(),
			rule: "race.not_eligible", problem: true, contains: "only a may lead it",
			with: func(v *View) { expireLeader(v); publish(v, syncOf()) },
		},
		{
			name: "vacant key, and commits waited for other standbys", view: syncVoter(), rule: "race.not_eligible",
			problem: true, contains: "not a synchronous standby",
			with: func(v *View) { expireLeader(v); publish(v, syncOf(setOf(1, "c"))) },
		},
		{
			name: "the holder may return to a key that expired during a recent pause", view: syncVoter(),
			rule: "race.wait_resumed", wake: raceRetry,
			with: func(v *View) { expireLeader(v); v.Store.ResumedAt = testNow - time.Millisecond },
		},
		{
			name: "no failover timeout after the leader released the key", view: syncVoter(), rule: "freeze.freeze",
			problem: true, want: freeze,
			with: func(v *View) {
				expireLeader(v)
				v.Store.Vacancy.LeaseExpired = pgstate.No
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "a", ModRevision: 96}
			},
		},
		{
			name: "a clean shutdown of the leader is not a problem", view: syncVoter(), rule: "freeze.freeze", want: freeze,
			with: func(v *View) {
				expireLeader(v)
				v.Store.Vacancy.LeaseExpired = pgstate.No
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, Name: "a", ModRevision: 96, Checkpoint: 1 << 40, Timeline: v.Local.Timeline}
			},
		},
		{
			name: "the key was deleted, and its holder responds", view: syncVoter(), rule: "race.wait_lease",
			with: func(v *View) { expireLeader(v); v.Store.Vacancy.LeaseExpired = pgstate.No },
			want: []Action{CheckLease{Lease: leaseOf("a")}, ProbePeers{}},
		},
		{name: "recorded, not proven", view: frozenVoter(), rule: "freeze.prove", with: func(v *View) { v.Local.Freeze.Proven = false }, want: freeze},
		{
			name: "not proven: the archive is slow", view: frozenVoter(), rule: "freeze.prove", want: freeze,
			with: func(v *View) { v.Local.Freeze.Proven, v.Local.RestoringSince = false, testNow-restoreTimeout },
		},
		{
			name: "not proven: the archive is stuck", view: frozenVoter(), rule: "freeze.restore_hangs", problem: true,
			want: []Action{StopServer{Stalled: true}},
			with: func(v *View) { v.Local.Freeze.Proven, v.Local.RestoringSince = false, testNow-restoreTimeout-1 },
		},
		{
			name: "proven: the vote", view: frozenVoter(), rule: "freeze.vote",
			want: []Action{CastVote{Vote: Vote{Name: "b", Data: dataOf("b"), Epoch: 1, LeaderRevision: leaderRev, Timeline: 1, LSN: 100}}},
		},
		{
			name: "a vote from an earlier leader epoch is replaced", view: frozenVoter(), rule: "freeze.vote",
			with: func(v *View) { old := voteOf("b", 50); old.LeaderRevision = leaderRev - 9; cast(v, old) },
			want: []Action{CastVote{Vote: Vote{Name: "b", Data: dataOf("b"), Epoch: 1, LeaderRevision: leaderRev, Timeline: 1, LSN: 100}}},
		},
		{
			name: "a long replay does not end the freeze", view: frozenVoter(), rule: "freeze.prove", want: freeze,
			with: func(v *View) { v.Local.Freeze.Proven, v.Local.Freeze.Since = false, testNow-time.Minute },
		},
		{
			name: "a missing vote does not end the freeze", view: frozenVoter(), rule: "freeze.wait_votes", problem: true,
			with: func(v *View) { cast(v, voteOf("b", 100)); v.Local.Freeze.Since = testNow - time.Minute },
		},
		{
			name: "a preferred voter has just voted after a long replay", view: frozenVoter(), rule: "freeze.yield",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 100))
				setMember(v, "c", func(m *Member) { m.Tags.FailoverPriority = 2 })
				v.Local.Freeze.Since, v.Store.VotedAt = testNow-time.Minute, testNow
			},
		},
		{name: "one vote of two", view: frozenVoter(), rule: "freeze.wait_votes", problem: true, with: func(v *View) { cast(v, voteOf("b", 100)) }},
		{name: "both votes", view: winner(), rule: "freeze.acquire", want: wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 90))},
		{
			name: "both votes at the same position, so either voter has all commits", view: frozenVoter(),
			rule: "freeze.acquire",
			with: func(v *View) { cast(v, voteOf("b", 100), voteOf("c", 100)) },
			want: []Action{func() Action {
				t := wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 100))[0].(QuorumFailover)
				t.Sync.QuorumConfig.Sets[0].Quorum = 1
				return t
			}()},
		},
		{name: "both votes with a vacant key", view: winner(), rule: "freeze.acquire", with: expireLeader, want: wonFailover(0, voteOf("b", 100), voteOf("c", 90))},
		{
			name: "a promise does not block a quorum failover", view: winner(), rule: "freeze.acquire",
			with: func(v *View) { v.Fencer.PromiseUntil = testNow + time.Minute },
			want: wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 90)),
		},
		{
			name: "the other voter has more WAL", view: frozenVoter(), rule: "freeze.yield", contains: "failover to c",
			with: func(v *View) { cast(v, voteOf("b", 100), voteOf("c", 101)) },
		},
		{
			name: "the other voter has more WAL, is inactive, and is needed", view: frozenVoter(),
			rule: "freeze.wait_votes", problem: true, contains: "with more WAL",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 101))
				v.Local.Freeze.Since = testNow - 1500*time.Millisecond
			},
		},
		{
			name: "the other voter has more WAL, is inactive, and is not needed", view: frozenVoter(),
			rule: "freeze.acquire", want: []Action{QuorumFailover{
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
			name: "the other voter has the same LSN and a higher priority", view: frozenVoter(), rule: "freeze.yield",
			contains: "failover to c",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 100))
				setMember(v, "c", func(m *Member) { m.Tags.FailoverPriority = 2 })
			},
		},
		{
			name: "the other voter has the same LSN and is the named candidate", view: frozenVoter(),
			rule: "freeze.yield", contains: "failover to c",
			with: func(v *View) {
				cast(v, voteOf("b", 100), voteOf("c", 100))
				v.Self.Tags.FailoverPriority = 2
				v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "c", ModRevision: 90}
			},
		},
		{
			name: "the votes suffice, but this member is ineligible", view: winner(), rule: "freeze.wait_votes",
			problem: true, contains: "nofailover",
			with: func(v *View) { v.Self.Tags.NoFailover = true },
		},
		{
			name: "a vote with another data ID does not count", view: frozenVoter(), rule: "freeze.wait_votes",
			problem: true,
			with:    func(v *View) { other := voteOf("c", 90); other.Data = "fresh"; cast(v, voteOf("b", 100), other) },
		},
		{
			name: "a vote against an earlier key of the same leader epoch does not count", view: frozenVoter(),
			rule: "freeze.wait_votes", problem: true,
			with: func(v *View) { other := voteOf("c", 90); other.LeaderRevision--; cast(v, voteOf("b", 100), other) },
		},
		{
			name: "a vote from an abandoned timeline does not count (hazard 17)", view: frozenVoter(),
			rule: "freeze.wait_votes", problem: true,
			with: func(v *View) {
				dead := voteOf("c", 300)
				dead.Timeline = 2
				v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = 1, 3
				cast(v, voteOf("b", 100), dead)
			},
		},
		{
			name: "a vote from an older timeline counts", view: frozenVoter(), rule: "freeze.acquire",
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
				t := wonFailover(leaderRev, own, voteOf("c", 300))[0].(QuorumFailover)
				t.LeaderEpoch.ParentTimeline, t.LeaderEpoch.NextTimeline = 2, 4
				return t
			}()},
		},
		{
			name: "a vote from an older timeline does not win", view: frozenVoter(), rule: "freeze.wait_votes",
			problem: true, contains: "timeline 1",
			with: func(v *View) {
				v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = 2, 3
				cast(v, voteOf("b", 100), voteOf("c", 90))
			},
		},
		{
			name: "while two sets are published both quorums are needed", view: winner(), rule: "freeze.wait_votes",
			problem: true,
			with:    func(v *View) { publish(v, syncOf(setOf(1, "b", "c"), setOf(1, "b", "d"))) },
		},
		{
			name: "the leader is responding again", view: winner(), rule: "freeze.withdraw", problem: true, with: again,
			contains: "responding again",
			want:     []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "the votes reach the quorum but elect no member", view: winner(), rule: "freeze.withdraw", problem: true,
			contains: "no voter acquired",
			with:     func(v *View) { v.Self.Tags.NoFailover, v.Local.Freeze.Since = true, testNow-acquireTimeout-1 },
			want:     []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "a vote of unknown outcome is blocked first", view: frozenVoter(), rule: "freeze.withdraw",
			problem: true,
			with:    func(v *View) { again(v); v.Local.Freeze.VoteSent = true },
			want:    []Action{WithdrawVote{LeaderRevision: leaderRev}},
		},
		{
			name: "an active vote without a freeze after the directory was lost", view: syncVoter(),
			rule: "freeze.withdraw", problem: true,
			with: func(v *View) { v.Local.Data, v.Local.Server = DataEmpty, ServerDown; cast(v, voteOf("b", 100)) },
			want: []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "a Patroni member replaced the leader while a vote is active", view: winner(),
			rule: "freeze.withdraw_replaced",
			with: func(v *View) { v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: 99} },
			want: []Action{WithdrawVote{Revision: 71}},
		},
		{
			name: "thaws after the withdrawal", view: frozenVoter(), rule: "freeze.thaw",
			with: func(v *View) { again(v); cast(v, Vote{Name: "b", ModRevision: 80}) },
			want: []Action{Thaw{Why: "the leader is responding again"}},
		},
		{name: "thaws if it never voted", view: frozenVoter(), rule: "freeze.thaw", with: again, want: []Action{Thaw{Why: "the leader is responding again"}}},
		{
			name: "thaws while paused", view: frozenVoter(), rule: "freeze.thaw",
			with: func(v *View) { v.Policy.Pause = true },
			want: []Action{Thaw{Why: "the cluster is paused"}},
		},
		{
			name: "a stopped frozen server is started without an upstream", view: frozenVoter(), rule: "freeze.start",
			with: func(v *View) { v.Local.Server, v.Local.Role = ServerDown, pgstate.RoleUnknown },
			want: []Action{StartStandby{}},
		},
		{
			name: "a frozen server that failed to start", view: frozenVoter(), rule: "freeze.start", problem: true,
			with: func(v *View) {
				v.Local.Server, v.Local.Role = ServerDown, pgstate.RoleUnknown
				v.Results = []JobResult{failed(JobStart, ClassEnv, 2, time.Second)}
			},
		},
		{name: "a frozen server that is starting", view: frozenVoter(), rule: "freeze.wait_server", with: func(v *View) { v.Local.Server = ServerStarting }, wake: time.Second},
		{
			name: "a new leader is followed although the old vote is still active", view: winner(), rule: "member.follow",
			with: func(v *View) { epoch2(v) },
			want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}, WithdrawVote{Revision: 71}},
			also: []RuleID{"reconcile.old_vote"},
		},
		{
			name: "the old vote is withdrawn while streaming from the new leader", view: syncVoter(),
			rule: "member.steady",
			with: func(v *View) {
				epoch2(v)
				cast(v, voteOf("b", 100))
				v.Local.Upstream, v.Local.UpstreamConnURL = "c", urlOf("c")
			},
			want: []Action{WithdrawVote{Revision: 71}}, also: []RuleID{"reconcile.old_vote"},
		},
		{
			name: "the vote is withdrawn on shutdown", view: winner(), rule: "stop.withdraw_vote",
			with: func(v *View) { v.Stopping, v.Local.Server = true, ServerDown },
			want: []Action{WithdrawVote{Revision: 71, LeaderRevision: leaderRev}},
		},
		{
			name: "the vote is withdrawn on shutdown without a leader", view: winner(), rule: "stop.withdraw_vote",
			with: func(v *View) { expireLeader(v); v.Stopping, v.Local.Server = true, ServerDown },
			want: []Action{WithdrawVote{Revision: 71}},
		},
		{
			name: "the vote remains on shutdown if etcd is unresponsive", view: winner(), rule: "stop.done",
			with: func(v *View) { v.Stopping, v.Local.Server, v.Store.FreshAt = true, ServerDown, testNow-time.Hour },
		},
	}
}

// epoch2 makes c start the next leader epoch.
func epoch2(v *View) {
	v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
	v.Store.Cluster.LeaderEpoch = LeaderEpoch{Epoch: 2, Holder: "c", ModRevision: 95, Lease: leaseOf("c"), NextTimeline: 2, ParentTimeline: 1}
	setMember(v, "c", func(m *Member) { m.Role = "primary" })
}

func TestCommitsBlocked_StrictModeWithoutStandbys(t *testing.T) {
	v := syncLeader()
	v.Policy.Sync.Strict = true
	if CommitsBlocked(v) {
		t.Error("commits are blocked although there are standbys")
	}
	for _, name := range []string{"b", "c"} {
		setMember(&v, name, func(m *Member) { m.Tags.NoSync = true })
	}
	if !CommitsBlocked(v) {
		t.Error("commits are not blocked although no synchronous standby is left")
	}
	promoting := v
	if promoting.Job.Kind = JobPromote; CommitsBlocked(promoting) {
		t.Error("blocked commits are reported before the promotion has ended")
	}
	if v.Policy.Sync.Strict = false; CommitsBlocked(v) {
		t.Error("commits are blocked without strict mode")
	}
}

// pgha takes different steps from Patroni but reaches the same final state (rows H-157 to H-167).
func TestQuorumSet_ConvergesLikePatroni(t *testing.T) {
	for _, c := range []struct {
		row          string
		names        string // the initial set; each letter is a standby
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
		v.Local.Sync = pgstate.LocalSync{Known: true, Applied: true}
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
				v.Local.Sync = pgstate.LocalSync{Known: true, Applied: true, Setting: a.Setting, Barrier: 95}
			}
			steps = append(steps, step.move)
		}
		key, now := v.Store.Cluster.Sync, v.Local.Sync.Setting
		if got := strings.Join(key.Standbys, ""); got != c.then || key.Quorum != c.quorum ||
			strings.Join(now.Names, "") != c.then || now.Wait != c.sync {
			t.Errorf("%s: after %v the key lists %q with quorum %d, and commits wait for %d of %v", c.row, steps, got,
				key.Quorum, now.Wait, now.Names)
		}
	}
}
