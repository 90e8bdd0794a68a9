package election

import (
	"testing"
	"time"
)

// crown is what b does when it may lead.
func crown() []Action {
	return []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}}
}

// back is what a does when it may lead again.
func back() []Action {
	return []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("a"), StatusRevision: statusRev}}}
}

// pausedAway is a, whose agent was away during a pause until its lease had run out, and whose server led on.
func pausedAway() View {
	v := healthyLeader()
	v.Own, v.Store.Cluster.Leader = Own{}, Leader{}
	v.Fencer = Fencer{Alive: true, Arm: 1, Revision: leaderRev}
	v.Store.Vacancy = Vacancy{Since: testNow - 100*time.Millisecond, Lease: 99}
	v.Store.SeenAt = testNow - 100*time.Millisecond
	return v
}

// fresh has the others asked a moment ago.
func fresh(v *View) {
	v.Probes.StartedAt, v.Probes.DoneAt = testNow-50*time.Millisecond, testNow-10*time.Millisecond
}

// leftForRemote is the data of a primary that was shut down, and is to become a standby cluster.
func leftForRemote(v *View) {
	standbyCluster(v)
	v.Local.Data, v.Local.SystemID, v.Local.CleanShutdown = DataCluster, testSystem, Yes
}

func askedAndFound(v *View, d Divergence) {
	v.Local.Remote = Asked{At: testNow - time.Second, Parted: d != DivergenceNone, Detail: "12 bytes beyond the fork"}
}

func bootstrapRows() []row {
	running := func(runner string, ever bool) func(*View) {
		return func(v *View) {
			v.Store.Cluster.Initialize = Initialize{State: BootstrapRunning, ModRevision: 6, Runner: runner, RunnerEver: ever}
		}
	}
	data := func(signal bool, system string) func(*View) {
		return func(v *View) { v.Local.Data, v.Local.Signal, v.Local.SystemID = DataCluster, signal, system }
	}
	return []row{
		{name: "an existing primary's directory makes the cluster", view: emptyStore(), rule: "bootstrap.adopt_existing", with: data(false, testSystem), want: []Action{WriteInitialize{}}},
		{
			name: "what a primary left does not become a standby cluster, in which it could lead", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true,
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Policy.StandbyCluster = true
			}, says: "was a primary's",
		},
		{
			name: "the remote cluster may have all that a primary left", view: emptyStore(), rule: "bootstrap.probe_remote", with: leftForRemote,
			want: []Action{CompareHistory{Leader: RemoteCluster}},
		},
		{
			name: "or a standby", view: emptyStore(), rule: "bootstrap.probe_remote", want: []Action{CompareHistory{Leader: RemoteCluster}},
			with: func(v *View) { leftForRemote(v); v.Local.Signal, v.Local.CleanShutdown = true, No },
		},
		{
			name: "it has", view: emptyStore(), rule: "bootstrap.join_remote", want: []Action{WriteInitialize{}},
			with: func(v *View) { leftForRemote(v); askedAndFound(v, DivergenceNone) },
		},
		{
			name: "it has, and another member's data was a primary's", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true, says: "a may have data",
			with: func(v *View) {
				leftForRemote(v)
				askedAndFound(v, DivergenceNone)
				v.Store.Cluster.Members = []Member{{Name: "a", Role: "demoted"}, {Name: "b"}}
			},
		},
		{
			name: "it has, and a member is away that may have led since", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true, says: "c may have data",
			with: func(v *View) {
				leftForRemote(v)
				askedAndFound(v, DivergenceNone)
				v.Local.Members = []string{"a", "c"}
				v.Store.Cluster.Members = []Member{{Name: "a", Role: "replica"}, {Name: "b"}}
			},
		},
		{
			name: "it had a while ago", view: emptyStore(), rule: "bootstrap.probe_remote", want: []Action{CompareHistory{Leader: RemoteCluster}},
			with: func(v *View) {
				leftForRemote(v)
				askedAndFound(v, DivergenceNone)
				v.Local.Remote.At = testNow - time.Hour
			},
		},
		{
			name: "it has not", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true, says: "does not have all of it: 12 bytes",
			with: func(v *View) { leftForRemote(v); askedAndFound(v, DivergenceRewind) },
		},
		{
			name: "it does not answer", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true, says: "not known whether",
			with: func(v *View) { leftForRemote(v); v.Results = Results{failed(JobCompare, ClassPeer, 1, 0)} },
		},
		{
			name: "a primary crashed, whose log has an end, too", view: emptyStore(), rule: "bootstrap.probe_remote", want: []Action{CompareHistory{Leader: RemoteCluster}},
			with: func(v *View) { leftForRemote(v); v.Local.CleanShutdown = No },
		},
		{
			name: "a former primary does not lead before those who may have led since", view: emptyStore(), rule: "bootstrap.wait_members", trouble: true,
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Local.Members = []string{"a", "c"}
				v.Store.Cluster.Members = []Member{{Name: "a"}, {Name: "b"}}
			}, says: "c may have led",
		},
		{
			name: "a former primary leaves it to one with data of a later timeline", view: emptyStore(), rule: "bootstrap.wait_members", trouble: true,
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Store.Cluster.Members = []Member{{Name: "c", DownTimeline: v.Local.Timeline + 1}}
			}, says: "c may have led",
		},
		{
			name: "in a store that is new nobody leads before one with data of a later timeline", view: vacant(), rule: "race.not_eligible", trouble: true,
			with: func(v *View) {
				c := &v.Store.Cluster
				c.LeaderEpoch, c.Status, c.History, c.HistorySeen = LeaderEpoch{}, Status{}, nil, false
				setMember(v, "c", func(m *Member) { m.Timeline, m.DownTimeline = 0, v.Local.Timeline+1 })
			}, says: "c has data of a later timeline",
		},
		{
			name: "a former primary makes the cluster once they are back", view: emptyStore(), rule: "bootstrap.adopt_existing",
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Local.Members = []string{"a", "c"}
				v.Store.Cluster.Members = []Member{{Name: "a"}, {Name: "b"}, {Name: "c"}}
			}, want: []Action{WriteInitialize{}},
		},
		{
			name: "whoever was to become a copy makes no new cluster", view: emptyStore(), rule: "bootstrap.wait_claim", trouble: true,
			with: func(v *View) { v.Local.Data, v.Local.OfCluster = DataPartial, true }, says: "there was one",
		},
		{
			name: "a directory whose identifier cannot be read makes no cluster", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true,
			with: data(false, ""), says: "identifier",
		},
		{
			name: "a standby's directory makes no cluster (row H-012)", view: emptyStore(), rule: "bootstrap.only_standby", trouble: true,
			with: data(true, testSystem), says: "standby",
		},
		{name: "the first claims", view: emptyStore(), rule: "bootstrap.claim", want: []Action{ClaimBootstrap{}}},
		{
			name: "an unfinished copy is no obstacle", view: emptyStore(), rule: "bootstrap.claim", with: func(v *View) { v.Local.Data = DataPartial },
			want: []Action{ClaimBootstrap{}},
		},
		{
			name: "after a failure the claim waits", view: emptyStore(), rule: "bootstrap.claim", trouble: true, wake: time.Second,
			with: func(v *View) { v.Results = []JobResult{failed(JobBootstrap, ClassEnv, 1, 0)} },
		},
		{name: "without a bootstrap section others are waited for", view: emptyStore(), rule: "bootstrap.wait_claim", with: func(v *View) { v.Self.MayBootstrap = false }},
		{
			name: "foreign files make no cluster", view: emptyStore(), rule: "bootstrap.wait_claim", trouble: true, with: func(v *View) { v.Local.Data = DataForeign },
		},
		{
			name: "who may not lead makes no cluster", view: emptyStore(), rule: "bootstrap.wait_claim", trouble: true,
			with: func(v *View) { v.Fencer.Lacks = "no watchdog" }, says: "no watchdog",
		},
		{name: "the winner of the claim makes the cluster", view: emptyStore(), rule: "bootstrap.run", with: running("b", true), want: []Action{Bootstrap{}}},
		{
			name: "a claim of an earlier life does not fill a directory that holds something", view: emptyStore(), rule: "bootstrap.wait", trouble: true,
			with: func(v *View) { running("b", true)(v); data(false, testSystem)(v) },
		},
		{
			name: "a pgha member that died at it is replaced", view: emptyStore(), rule: "bootstrap.reclaim", with: running("", true),
			want: []Action{ClaimBootstrap{Reclaim: true}},
		},
		{
			name: "after a failure the reclaim waits", view: emptyStore(), rule: "bootstrap.reclaim", trouble: true, wake: time.Second,
			with: func(v *View) {
				running("", true)(v)
				v.Results = []JobResult{failed(JobBootstrap, ClassEnv, 1, 0)}
			},
		},
		{name: "another member makes the cluster", view: emptyStore(), rule: "bootstrap.wait", with: running("c", true), says: "waiting for c", wake: time.Second},
		{name: "somebody unknown makes the cluster, perhaps a Patroni", view: emptyStore(), rule: "bootstrap.wait", with: running("", false), trouble: true},
	}
}

func vacantRows() []row {
	primary := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Local.Role, v.Local.Signal = RolePrimary, false
			if f != nil {
				f(v)
			}
		}
	}
	demote := []Action{Demote{Why: "primary without the leader key"}}
	silenced := func(name string, with func(*View)) row {
		return row{name: name, view: pausedAway(), rule: "vacant.demote", trouble: true, want: demote, with: with}
	}
	// ofPatroni: a Patroni led with b's server, and its key expired before b's agent came. The pause may be over.
	ofPatroni := func(f func(*View)) func(*View) {
		return primary(func(v *View) {
			v.Store.Cluster.LeaderEpoch, v.Store.Vacancy, v.Store.SeenAt = LeaderEpoch{}, Vacancy{Since: testNow - time.Millisecond}, testNow-time.Millisecond
			if f != nil {
				f(v)
			}
		})
	}
	promoted := func(by string, at int64) func(*View) {
		return ofPatroni(func(v *View) {
			c := &v.Store.Cluster
			c.LeaderEpoch = LeaderEpoch{Epoch: 1, Holder: "c", ParentTimeline: 1, NextTimeline: 2, ModRevision: 50}
			c.History, c.HistorySeen, c.HistoryRev, v.Local.Timeline = []TimelineRecord{{Timeline: 1, NewLeader: by}}, true, at, 2
		})
	}
	first := LeaderEpoch{Epoch: 1, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}
	next := LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}
	resumed := func(name string, rule RuleID, with func(*View)) row {
		return row{name: name, view: vacant(), rule: rule, want: crown(), with: func(v *View) { v.Store.ResumedAt = testNow - 100*time.Millisecond; with(v) }}
	}
	return []row{
		{
			name: "a running primary takes a key that is provably free (row H-064)", view: vacant(), rule: "vacant.retake", want: crown(),
			with: primary(func(v *View) { v.Store.Cluster.LeaderEpoch.Holder = "b" }),
		},
		{
			name: "a running primary is silenced while the vacancy is not proven", view: vacant(), rule: "vacant.demote", trouble: true, want: demote,
			with: primary(func(v *View) { v.Store.Vacancy.LeaseGone = No }),
		},
		{
			name: "a running primary on an older timeline is silenced (row H-064)", view: vacant(), rule: "vacant.demote", trouble: true, want: demote,
			with: primary(func(v *View) {
				v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
			}),
		},
		{
			name: "a primary whose agent was away takes the key by which it led last, whatever became of the lease", view: pausedAway(), rule: "vacant.retake", want: back(),
		},
		{
			name: "an agent that has just started waits for a lease", view: pausedAway(), rule: "vacant.retake_soon", wake: shortRetry,
			with: func(v *View) { v.Lease, v.Store.SeenAt = 0, testNow-999*time.Millisecond },
		},
		{
			name: "a server that led last and does not answer just now is waited for", view: pausedAway(), rule: "vacant.retake_soon", wake: shortRetry,
			with: func(v *View) { v.Local.Server, v.Store.SeenAt = ServerSilent, testNow-999*time.Millisecond },
		},
		{
			name: "and silenced if it goes on not to answer", view: pausedAway(), rule: "vacant.demote", trouble: true, want: demote,
			with: func(v *View) { v.Local.Server, v.Store.SeenAt = ServerSilent, testNow-time.Second },
		},
		{
			name: "an agent that lost its lease during a pause waits for another", view: pausedAway(), rule: "vacant.retake_soon", wake: shortRetry,
			with: func(v *View) {
				v.Lease, v.Store.SeenAt, v.Store.ResumedAt = 0, time.Second, testNow-999*time.Millisecond
			},
		},
		{
			name: "a primary that a Patroni left behind takes the key that has expired", view: vacant(), rule: "vacant.retake", with: ofPatroni(nil),
			want: []Action{AcquireLeader{LeaderEpoch: first}},
		},
		{
			name: "and waits for a lease to do so", view: vacant(), rule: "vacant.retake_soon", wake: shortRetry,
			with: ofPatroni(func(v *View) { v.Lease = 0 }),
		},
		{
			name: "so it is if another member led by pgha before that Patroni", view: vacant(), rule: "vacant.retake", with: promoted("b", 51),
			want: []Action{AcquireLeader{LeaderEpoch: next}},
		},
		{
			name: "but not after it", view: vacant(), rule: "vacant.demote", trouble: true, want: demote, with: promoted("b", 49),
		},
		{
			name: "nor after another that was seen to lead", view: vacant(), rule: "vacant.demote", trouble: true, want: demote,
			with: ofPatroni(func(v *View) { v.Store.LastLeader = "c" }),
		},
		{
			name: "nor if the newest timeline is another's work", view: vacant(), rule: "vacant.demote", trouble: true, want: demote, with: promoted("c", 51),
		},
		silenced("an agent waits no longer than a second for a lease", func(v *View) { v.Lease, v.Store.SeenAt = 0, testNow-time.Second }),
		silenced("the fencer was armed for an earlier leader epoch", func(v *View) { v.Fencer.Revision-- }),
		silenced("the name alone proves nothing", func(v *View) { v.Fencer.Revision = 0 }),
		silenced("the key that went was another's", func(v *View) { v.Store.Vacancy.Revision = leaderRev + 1 }),
		silenced("the store is another one", func(v *View) { v.Store.Vacancy.Replaced = true }),
		silenced("a Patroni may have led since", func(v *View) { setMember(v, "b", func(m *Member) { m.PghaVersion = "" }) }),
		{
			name: "after a pause its holder may take a key again that ran out", view: vacant(), rule: "race.wait_resumed", says: "a, which led last", wake: raceRetry,
			with: func(v *View) { v.Store.ResumedAt = testNow - 100*time.Millisecond },
		},
		{
			name: "so may an agent in the place of the Patroni that held it", view: vacant(), rule: "race.wait_resumed", says: "c, which led last", wake: raceRetry,
			with: func(v *View) {
				v.Store.ResumedAt, v.Store.Vacancy.Patroni, v.Store.Cluster.LeaderEpoch = testNow-100*time.Millisecond, "c", LeaderEpoch{}
			},
		},
		resumed("it is waited for as long as the ttl", "race.acquire", func(v *View) { v.Store.ResumedAt = testNow - testTTL; v.Store.Vacancy.Since -= testTTL }),
		resumed("a key that goes after the pause is another matter", "race.acquire", func(v *View) { v.Store.Vacancy.Since = testNow - 99*time.Millisecond; fresh(v) }),
		resumed("a holder that released the key is not waited for", "race.acquire", func(v *View) {
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: leaderRev + 5}
		}),
		resumed("the candidate of a failover by hand does not wait", "race.acquire", func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
		}),
		{
			name: "a primary that does not answer is silenced", view: vacant(), rule: "vacant.demote", trouble: true, want: demote,
			with: primary(func(v *View) { v.Local.Server = ServerSilent }),
		},
		{
			name: "a member without data cannot lead", view: vacant(), rule: "vacant.no_data", trouble: true,
			with: func(v *View) { v.Local = Local{Data: DataPartial, DataDetail: "half a copy", Server: ServerDown} }, says: "half a copy",
		},
		{
			name: "a member without data restores a backup, where that needs no leader", view: vacant(), rule: "vacant.restore", want: []Action{Clone{}},
			with: func(v *View) { v.Policy.MayRestore, v.Local = true, Local{Data: DataEmpty, Server: ServerDown} },
		},
		{ // seed 72057594037928019
			name: "a member that has just published a new cluster restores nothing over it", view: vacant(), rule: "vacant.no_data", trouble: true,
			with: func(v *View) {
				v.Policy.MayRestore, v.Local = true, Local{Data: DataPartial, NewCluster: true, Server: ServerDown}
				v.Store.Cluster.LeaderEpoch.Holder = v.Self.Name
			},
		},
		{
			name: "a former leader restores a backup over what is left of its data", view: vacant(), rule: "vacant.restore", want: []Action{Clone{Partial: true}},
			with: func(v *View) {
				v.Policy.MayRestore, v.Local = true, Local{Data: DataPartial, Server: ServerDown}
				v.Store.Cluster.LeaderEpoch.Holder = v.Self.Name
			},
		},
		{
			name: "a backup that could not be restored is tried again later", view: vacant(), rule: "vacant.restore", trouble: true, wake: time.Second,
			with: func(v *View) {
				v.Policy.MayRestore, v.Local = true, Local{Data: DataEmpty, Server: ServerDown}
				v.Results = []JobResult{failed(JobClone, ClassOther, 1, 0)}
			},
		},
		{
			name: "a standby cluster copies the remote one anew if nobody who has data may lead", view: vacant(), rule: "vacant.restore", want: []Action{Clone{}},
			with: func(v *View) {
				v.Local, v.Policy.StandbyCluster, v.Policy.Remote.ConnURL = Local{Data: DataEmpty, Server: ServerDown}, true, "host=remote"
				for i := range v.Store.Cluster.Members {
					v.Store.Cluster.Members[i].Tags.NoFailover = true
				}
			},
		},
		{
			name: "and not if somebody may", view: vacant(), rule: "vacant.no_data", trouble: true,
			with: func(v *View) {
				v.Local, v.Policy.StandbyCluster, v.Policy.Remote.ConnURL = Local{Data: DataEmpty, Server: ServerDown}, true, "host=remote"
			},
		},
		{
			name: "what is there is not replaced by a backup", view: vacant(), rule: "vacant.no_data", trouble: true,
			with: func(v *View) { v.Policy.MayRestore, v.Local = true, Local{Data: DataForeign, Server: ServerDown} },
		},
		{
			name: "nor does it call the data lost while another has it", view: vacant(), rule: "vacant.no_data", trouble: true,
			with: func(v *View) { v.Local = Local{Data: DataEmpty, Server: ServerDown} }, says: "a leader to clone from",
		},
		{
			name: "when no member has data, the way to a new cluster is named", view: vacant(), rule: "vacant.no_data", trouble: true,
			with: func(v *View) {
				v.Local = Local{Data: DataEmpty, Server: ServerDown}
				v.Store.Cluster.Members = []Member{testMember("b", "uninitialized"), testMember("c", "uninitialized")}
			}, says: "pghactl remove",
		},
		{
			name: "a server that is down takes part again", view: vacant(), rule: "vacant.start", with: func(v *View) { v.Local.Server = ServerDown },
			want: []Action{StartStandby{}},
		},
		{
			name: "a start that failed is tried again later", view: vacant(), rule: "vacant.start", trouble: true, wake: time.Second,
			with: func(v *View) {
				v.Local.Server = ServerDown
				v.Results = []JobResult{failed(JobStart, ClassEnv, 1, 0)}
			},
		},
		{
			// Seed 2305843009213701329: it became writable without a deadline.
			name: "a primary that a pause left starting is silenced", view: vacant(), rule: "vacant.demote", trouble: true, want: demote,
			with: func(v *View) { v.Local.Server, v.Local.Role, v.Local.Signal = ServerStarting, RolePrimary, false },
		},
		{
			// Seed 2305843010013705011: it was promoted in the next leader epoch, on the timeline that the one before had reserved.
			name: "a standby whose promotion outlived its leader lease is silenced", view: vacant(), rule: "vacant.demote", trouble: true, want: demote,
			with: func(v *View) { v.Fencer.Promoted = true },
		},
		{name: "a server on its way up is waited for", view: vacant(), rule: "vacant.wait_server", with: func(v *View) { v.Local.Server = ServerStarting }, wake: time.Second},
		{
			name: "the setting that keeps all servers from starting is taken back", view: vacant(), rule: "vacant.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.ConfigRev = ServerStarting, 7 }, want: []Action{ApplyConfig{}}, also: []RuleID{"reconcile.config"},
		},
		{
			name: "and takes a restart", view: vacant(), rule: "vacant.restart_unready",
			with: func(v *View) { v.Local.Server, v.Local.PendingRestart = ServerStarting, true }, want: []Action{StopServer{Fast: true}},
		},
		{name: "a server of unknown role is waited for", view: vacant(), rule: "vacant.wait_server", with: func(v *View) { v.Local.Role = RoleUnknown }},
	}
}

func TestTheExpectationOfTheRowsIsWhatNextLeaderEpochMakes(t *testing.T) {
	v := vacant()
	if got := nextLeaderEpoch(&v); got != crown()[0].(AcquireLeader).LeaderEpoch {
		t.Errorf("got %+v", got)
	}
}
