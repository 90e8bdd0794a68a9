package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// acquiredByB returns the actions with which b acquires the key.
func acquiredByB() []Action {
	return []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}}
}

// acquiredByA returns the actions with which a acquires the key again.
func acquiredByA() []Action {
	return []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("a"), StatusRevision: statusRev}}}
}

// pausedAway returns the View of member a after its agent was down during a pause until its lease expired, while its
// server remained the primary.
func pausedAway() View {
	v := healthyLeader()
	v.LeaderLease, v.Store.Cluster.Leader = LeaderLease{}, Leader{}
	v.Fencer = Fencer{Alive: true, Arm: 1, Revision: leaderRev}
	v.Store.Vacancy = Vacancy{Since: testNow - 100*time.Millisecond, Lease: 99}
	v.Store.SeenAt = testNow - 100*time.Millisecond
	return v
}

// fresh marks the probe as recent.
func fresh(v *View) {
	v.Probes.StartedAt, v.Probes.DoneAt = testNow-50*time.Millisecond, testNow-10*time.Millisecond
}

// leftForRemote models the data of a stopped primary that is to form a standby cluster.
func leftForRemote(v *View) {
	standbyCluster(v)
	v.Local.Data, v.Local.SystemID, v.Local.CleanShutdown = DataCluster, testSystem, pgstate.Yes
}

func comparedWithRemote(v *View, d Divergence) {
	v.Local.Remote = RemoteComparison{At: testNow - time.Second, Diverged: d != DivergenceNone, Detail: "12 bytes beyond the fork"}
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
		{name: "the cluster is initialized from an existing primary's directory", view: emptyStore(), rule: "bootstrap.adopt_existing", with: data(false, testSystem), want: []Action{WriteInitialize{}}},
		{
			name: "a former primary's data does not form a standby cluster unchecked", view: emptyStore(),
			rule: "bootstrap.only_standby", problem: true,
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Policy.StandbyCluster = true
			}, contains: "former primary's",
		},
		{
			name: "the remote cluster is compared with a former primary", view: emptyStore(),
			rule: "bootstrap.probe_remote", with: leftForRemote,
			want: []Action{CompareHistory{Leader: pgstate.RemoteCluster}},
		},
		{
			name: "the remote cluster is compared with a former standby", view: emptyStore(),
			rule: "bootstrap.probe_remote", want: []Action{CompareHistory{Leader: pgstate.RemoteCluster}},
			with: func(v *View) { leftForRemote(v); v.Local.Signal, v.Local.CleanShutdown = true, pgstate.No },
		},
		{
			name: "already up to date", view: emptyStore(), rule: "bootstrap.join_remote",
			want: []Action{WriteInitialize{}},
			with: func(v *View) { leftForRemote(v); comparedWithRemote(v, DivergenceNone) },
		},
		{
			name: "the remote cluster has all WAL, but another member was a primary", view: emptyStore(),
			rule: "bootstrap.only_standby", problem: true, contains: "a may have data",
			with: func(v *View) {
				leftForRemote(v)
				comparedWithRemote(v, DivergenceNone)
				v.Store.Cluster.Members = []Member{{Name: "a", Role: "demoted"}, {Name: "b"}}
			},
		},
		{
			name: "the remote cluster has all WAL, but an absent member may have led since", view: emptyStore(),
			rule: "bootstrap.only_standby", problem: true, contains: "c may have data",
			with: func(v *View) {
				leftForRemote(v)
				comparedWithRemote(v, DivergenceNone)
				v.Local.Members = []string{"a", "c"}
				v.Store.Cluster.Members = []Member{{Name: "a", Role: "replica"}, {Name: "b"}}
			},
		},
		{
			name: "an old comparison is repeated", view: emptyStore(), rule: "bootstrap.probe_remote",
			want: []Action{CompareHistory{Leader: pgstate.RemoteCluster}},
			with: func(v *View) {
				leftForRemote(v)
				comparedWithRemote(v, DivergenceNone)
				v.Local.Remote.At = testNow - time.Hour
			},
		},
		{
			name: "the remote cluster lacks WAL", view: emptyStore(), rule: "bootstrap.only_standby", problem: true,
			contains: "lacks some of its WAL: 12 bytes",
			with:     func(v *View) { leftForRemote(v); comparedWithRemote(v, DivergenceRewind) },
		},
		{
			name: "no response", view: emptyStore(), rule: "bootstrap.only_standby", problem: true,
			contains: "all of its WAL failed",
			with:     func(v *View) { leftForRemote(v); v.Results = Results{failed(JobCompare, ClassPeer, 1, 0)} },
		},
		{
			name: "a crashed primary is compared too", view: emptyStore(), rule: "bootstrap.probe_remote",
			want: []Action{CompareHistory{Leader: pgstate.RemoteCluster}},
			with: func(v *View) { leftForRemote(v); v.Local.CleanShutdown = pgstate.No },
		},
		{
			name: "a former primary waits for members that may have led since", view: emptyStore(),
			rule: "bootstrap.wait_members", problem: true,
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Local.Members = []string{"a", "c"}
				v.Store.Cluster.Members = []Member{{Name: "a"}, {Name: "b"}}
			}, contains: "c may have been the leader",
		},
		{
			name: "a former primary yields to a member on a later timeline", view: emptyStore(),
			rule: "bootstrap.wait_members", problem: true,
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Store.Cluster.Members = []Member{{Name: "c", DownTimeline: v.Local.Timeline + 1}}
			}, contains: "c may have been the leader",
		},
		{
			name: "in a new store a member yields to one on a later timeline", view: vacant(),
			rule: "race.not_eligible", problem: true,
			with: func(v *View) {
				c := &v.Store.Cluster
				c.LeaderEpoch, c.Status, c.History, c.HistorySeen = LeaderEpoch{}, Status{}, nil, false
				setMember(v, "c", func(m *Member) { m.Timeline, m.DownTimeline = 0, v.Local.Timeline+1 })
			}, contains: "c has data on a later timeline",
		},
		{
			name: "a former primary initializes the cluster once all members are back", view: emptyStore(),
			rule: "bootstrap.adopt_existing",
			with: func(v *View) {
				data(false, testSystem)(v)
				v.Local.Members = []string{"a", "c"}
				v.Store.Cluster.Members = []Member{{Name: "a"}, {Name: "b"}, {Name: "c"}}
			}, want: []Action{WriteInitialize{}},
		},
		{
			name: "an unfinished clone prevents a new bootstrap", view: emptyStore(), rule: "bootstrap.wait_claim",
			problem:  true,
			with:     func(v *View) { v.Local.Data, v.Local.OfCluster = DataPartial, true },
			contains: "shows that it exists",
		},
		{
			name: "an unreadable system identifier prevents initialization", view: emptyStore(),
			rule: "bootstrap.only_standby", problem: true,
			with: data(false, ""), contains: "identifier",
		},
		{
			name: "a standby's directory does not initialize the cluster (row H-012)", view: emptyStore(),
			rule: "bootstrap.only_standby", problem: true,
			with: data(true, testSystem), contains: "standby",
		},
		{name: "the first member claims the bootstrap", view: emptyStore(), rule: "bootstrap.claim", want: []Action{ClaimBootstrap{}}},
		{
			name: "a member that is absent or cannot start may have the data", view: emptyStore(), rule: "bootstrap.wait_claim",
			with: func(v *View) {
				v.Self.BootstrapMembers, v.Store.Cluster.Members = 4, []Member{
					{Name: v.Self.Name, Empty: true}, {Name: "x", Empty: true}, {Name: "y", State: StateStartFailed},
				}
			}, contains: "2 of 4 members have not reported",
		},
		{
			name: "the claim follows once all members are empty", view: emptyStore(), rule: "bootstrap.claim",
			with: func(v *View) {
				v.Self.BootstrapMembers, v.Store.Cluster.Members = 2, []Member{{Name: "x", Empty: true}}
			},
			want: []Action{ClaimBootstrap{}},
		},
		{
			name: "an unfinished bootstrap does not block the claim", view: emptyStore(), rule: "bootstrap.claim",
			with: func(v *View) { v.Local.Data = DataPartial },
			want: []Action{ClaimBootstrap{}},
		},
		{
			name: "after a failure the claim waits", view: emptyStore(), rule: "bootstrap.claim", problem: true,
			wake: time.Second,
			with: func(v *View) { v.Results = []JobResult{failed(JobBootstrap, ClassEnv, 1, 0)} },
		},
		{name: "waits for other members without a bootstrap section", view: emptyStore(), rule: "bootstrap.wait_claim", with: func(v *View) { v.Self.MayBootstrap = false }},
		{
			name: "foreign files prevent a bootstrap", view: emptyStore(), rule: "bootstrap.wait_claim", problem: true,
			with: func(v *View) { v.Local.Data = DataForeign },
		},
		{
			name: "an ineligible member does not bootstrap", view: emptyStore(), rule: "bootstrap.wait_claim",
			problem: true,
			with:    func(v *View) { v.Fencer.Unmet = "no watchdog" }, contains: "no watchdog",
		},
		{name: "the winner of the claim bootstraps", view: emptyStore(), rule: "bootstrap.run", with: running("b", true), want: []Action{Bootstrap{}}},
		{
			name: "a claim from an earlier agent process does not overwrite data", view: emptyStore(),
			rule: "bootstrap.wait", problem: true,
			with: func(v *View) { running("b", true)(v); data(false, testSystem)(v) },
		},
		{
			name: "a pgha member that died during bootstrap is replaced", view: emptyStore(), rule: "bootstrap.reclaim",
			with: running("", true),
			want: []Action{ClaimBootstrap{Reclaim: true}},
		},
		{
			name: "after a failure the reclaim waits", view: emptyStore(), rule: "bootstrap.reclaim", problem: true,
			wake: time.Second,
			with: func(v *View) {
				running("", true)(v)
				v.Results = []JobResult{failed(JobBootstrap, ClassEnv, 1, 0)}
			},
		},
		{name: "another member is bootstrapping", view: emptyStore(), rule: "bootstrap.wait", with: running("c", true), contains: "waiting for c", wake: time.Second},
		{name: "an unknown member, possibly Patroni, is bootstrapping", view: emptyStore(), rule: "bootstrap.wait", with: running("", false), problem: true},
	}
}

func vacantRows() []row {
	primary := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Local.Role, v.Local.Signal = pgstate.RolePrimary, false
			if f != nil {
				f(v)
			}
		}
	}
	demote := []Action{Demote{Why: "primary without the leader key"}}
	demoted := func(name string, with func(*View)) row {
		return row{name: name, view: pausedAway(), rule: "vacant.demote", problem: true, want: demote, with: with}
	}
	// ofPatroni models a Patroni that led with b's server and whose key expired before b's agent started. The pause may
	// have ended.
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
		return row{name: name, view: vacant(), rule: rule, want: acquiredByB(), with: func(v *View) { v.Store.ResumedAt = testNow - 100*time.Millisecond; with(v) }}
	}
	return []row{
		{
			name: "a running primary acquires a proven vacant key (row H-064)", view: vacant(), rule: "vacant.retake",
			want: acquiredByB(),
			with: primary(func(v *View) { v.Store.Cluster.LeaderEpoch.Holder = "b" }),
		},
		{
			name: "a running primary is demoted while the vacancy is not proven", view: vacant(), rule: "vacant.demote",
			problem: true, want: demote,
			with: primary(func(v *View) { v.Store.Vacancy.LeaseExpired = pgstate.No }),
		},
		{
			name: "a running primary on an older timeline is demoted (row H-064)", view: vacant(),
			rule: "vacant.demote", problem: true, want: demote,
			with: primary(func(v *View) {
				v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
			}),
		},
		{
			name: "a primary whose agent was down acquires its last key regardless of the lease", view: pausedAway(),
			rule: "vacant.retake", want: acquiredByA(),
		},
		{
			name: "an agent that has just started waits for a lease", view: pausedAway(), rule: "vacant.retake_soon",
			wake: shortRetry,
			with: func(v *View) { v.Lease, v.Store.SeenAt = 0, testNow-999*time.Millisecond },
		},
		{
			name: "waits for the last leader's briefly unresponsive server", view: pausedAway(),
			rule: "vacant.retake_soon", wake: shortRetry,
			with: func(v *View) { v.Local.Server, v.Store.SeenAt = ServerUnresponsive, testNow-999*time.Millisecond },
		},
		{
			name: "the last leader's server is demoted if it stays unresponsive", view: pausedAway(),
			rule: "vacant.demote", problem: true, want: demote,
			with: func(v *View) { v.Local.Server, v.Store.SeenAt = ServerUnresponsive, testNow-time.Second },
		},
		{
			name: "an agent that lost its lease during a pause waits for another", view: pausedAway(),
			rule: "vacant.retake_soon", wake: shortRetry,
			with: func(v *View) {
				v.Lease, v.Store.SeenAt, v.Store.ResumedAt = 0, time.Second, testNow-999*time.Millisecond
			},
		},
		{
			name: "a primary left by Patroni acquires the expired key", view: vacant(), rule: "vacant.retake",
			with: ofPatroni(nil),
			want: []Action{AcquireLeader{LeaderEpoch: first}},
		},
		{
			name: "a primary left by Patroni waits for a lease", view: vacant(), rule: "vacant.retake_soon",
			wake: shortRetry,
			with: ofPatroni(func(v *View) { v.Lease = 0 }),
		},
		{
			name: "a primary left by Patroni qualifies if a pgha member led before it", view: vacant(),
			rule: "vacant.retake", with: promoted("b", 51),
			want: []Action{AcquireLeader{LeaderEpoch: next}},
		},
		{
			name: "a primary left by Patroni is demoted if a pgha member led after it", view: vacant(),
			rule: "vacant.demote", problem: true, want: demote, with: promoted("b", 49),
		},
		{
			name: "a primary left by Patroni is demoted if another leader was observed", view: vacant(),
			rule: "vacant.demote", problem: true, want: demote,
			with: ofPatroni(func(v *View) { v.Store.LastLeader = "c" }),
		},
		{
			name: "a primary left by Patroni is demoted if another member created the newest timeline", view: vacant(),
			rule: "vacant.demote", problem: true, want: demote, with: promoted("c", 51),
		},
		demoted("an agent waits no longer than a second for a lease",
			func(v *View) { v.Lease, v.Store.SeenAt = 0, testNow-time.Second }),
		demoted("the fencer was armed for an earlier leader epoch", func(v *View) { v.Fencer.Revision-- }),
		demoted("a matching name proves nothing", func(v *View) { v.Fencer.Revision = 0 }),
		demoted("the deleted key was another member's", func(v *View) { v.Store.Vacancy.Revision = leaderRev + 1 }),
		demoted("the store was replaced", func(v *View) { v.Store.Vacancy.Replaced = true }),
		demoted("a Patroni member may have led since",
			func(v *View) { setMember(v, "b", func(m *Member) { m.PghaVersion = "" }) }),
		{
			name: "after a pause the holder may acquire its expired key again", view: vacant(),
			rule: "race.wait_resumed", contains: "the last leader, a,", wake: raceRetry,
			with: func(v *View) { v.Store.ResumedAt = testNow - 100*time.Millisecond },
		},
		{
			name: "after a pause the agent that replaced a Patroni holder may acquire the key", view: vacant(),
			rule: "race.wait_resumed", contains: "the last leader, c,", wake: raceRetry,
			with: func(v *View) {
				v.Store.ResumedAt, v.Store.Vacancy.Patroni, v.Store.Cluster.LeaderEpoch = testNow-100*time.Millisecond, "c", LeaderEpoch{}
			},
		},
		resumed("the wait for the holder ends after the ttl", "race.acquire",
			func(v *View) { v.Store.ResumedAt = testNow - testTTL; v.Store.Vacancy.Since -= testTTL }),
		resumed("no wait for a key that expires after the pause", "race.acquire",
			func(v *View) { v.Store.Vacancy.Since = testNow - 99*time.Millisecond; fresh(v) }),
		resumed("a holder that released the key is not waited for", "race.acquire", func(v *View) {
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: leaderRev + 5}
		}),
		resumed("the candidate of a manual failover does not wait", "race.acquire", func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
		}),
		{
			name: "an unresponsive primary is demoted", view: vacant(), rule: "vacant.demote", problem: true,
			want: demote,
			with: primary(func(v *View) { v.Local.Server = ServerUnresponsive }),
		},
		{
			name: "a member without data cannot lead", view: vacant(), rule: "vacant.no_data", problem: true,
			with:     func(v *View) { v.Local = Local{Data: DataPartial, DataDetail: "half a clone", Server: ServerDown} },
			contains: "half a clone",
		},
		{
			name: "a member without data restores a backup if that needs no leader", view: vacant(),
			rule: "vacant.restore", want: []Action{Clone{}},
			with: func(v *View) { v.Policy.MayRestore, v.Local = true, Local{Data: DataEmpty, Server: ServerDown} },
		},
		{ // seed 72057594037928019
			name: "a newly published cluster is not overwritten by a restore", view: vacant(), rule: "vacant.no_data",
			problem: true,
			with: func(v *View) {
				v.Policy.MayRestore, v.Local = true, Local{Data: DataPartial, NewCluster: true, Server: ServerDown}
				v.Store.Cluster.LeaderEpoch.Holder = v.Self.Name
			},
		},
		{
			name: "a former leader restores a backup over its partial data", view: vacant(), rule: "vacant.restore",
			want: []Action{Clone{Partial: true}},
			with: func(v *View) {
				v.Policy.MayRestore, v.Local = true, Local{Data: DataPartial, Server: ServerDown}
				v.Store.Cluster.LeaderEpoch.Holder = v.Self.Name
			},
		},
		{
			name: "a backup that could not be restored is tried again later", view: vacant(), rule: "vacant.restore",
			problem: true, wake: time.Second,
			with: func(v *View) {
				v.Policy.MayRestore, v.Local = true, Local{Data: DataEmpty, Server: ServerDown}
				v.Results = []JobResult{failed(JobClone, ClassOther, 1, 0)}
			},
		},
		{
			name: "a standby cluster clones the remote cluster if no member with data is eligible", view: vacant(),
			rule: "vacant.restore", want: []Action{Clone{}},
			with: func(v *View) {
				v.Local, v.Policy.StandbyCluster, v.Policy.Remote.ConnURL = Local{Data: DataEmpty, Server: ServerDown}, true, "host=remote"
				for i := range v.Store.Cluster.Members {
					v.Store.Cluster.Members[i].Tags.NoFailover = true
				}
			},
		},
		{
			name: "a standby cluster waits if a member with data is eligible", view: vacant(), rule: "vacant.no_data",
			problem: true,
			with: func(v *View) {
				v.Local, v.Policy.StandbyCluster, v.Policy.Remote.ConnURL = Local{Data: DataEmpty, Server: ServerDown}, true, "host=remote"
			},
		},
		{
			name: "existing files are not replaced by a backup", view: vacant(), rule: "vacant.no_data", problem: true,
			with: func(v *View) { v.Policy.MayRestore, v.Local = true, Local{Data: DataForeign, Server: ServerDown} },
		},
		{
			name: "data is not reported as lost while another member has it", view: vacant(), rule: "vacant.no_data",
			problem:  true,
			with:     func(v *View) { v.Local = Local{Data: DataEmpty, Server: ServerDown} },
			contains: "a leader to clone from",
		},
		{
			name: "the reason explains how to start over if no member has data", view: vacant(), rule: "vacant.no_data",
			problem: true,
			with: func(v *View) {
				v.Local = Local{Data: DataEmpty, Server: ServerDown}
				v.Store.Cluster.Members = []Member{testMember("b", "uninitialized"), testMember("c", "uninitialized")}
			}, contains: "pghactl remove",
		},
		{
			name: "a stopped server is started to join the election", view: vacant(), rule: "vacant.start",
			with: func(v *View) { v.Local.Server = ServerDown },
			want: []Action{StartStandby{}},
		},
		{
			name: "a start that failed is tried again later", view: vacant(), rule: "vacant.start", problem: true,
			wake: time.Second,
			with: func(v *View) {
				v.Local.Server = ServerDown
				v.Results = []JobResult{failed(JobStart, ClassEnv, 1, 0)}
			},
		},
		{
			// Seed 2305843009213701329: the server became writable without a deadline.
			name: "a primary that was still starting when a pause ended is demoted", view: vacant(),
			rule: "vacant.demote", problem: true, want: demote,
			with: func(v *View) {
				v.Local.Server, v.Local.Role, v.Local.Signal = ServerStarting, pgstate.RolePrimary, false
			},
		},
		{
			// Seed 2305843010013705011: the server was promoted in the next leader epoch, on the timeline reserved by
			// the previous one.
			name: "a standby whose promotion outlived its leader lease is demoted", view: vacant(),
			rule: "vacant.demote", problem: true, want: demote,
			with: func(v *View) { v.Fencer.Promoted = true },
		},
		{name: "waits for a starting server", view: vacant(), rule: "vacant.wait_server", with: func(v *View) { v.Local.Server = ServerStarting }, wake: time.Second},
		{
			name: "a setting that prevents all servers from starting is reverted", view: vacant(),
			rule: "vacant.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.ConfigRev = ServerStarting, 7 },
			want: []Action{ApplyConfig{}}, also: []RuleID{"reconcile.config"},
		},
		{
			name: "a reverted setting that needs a restart gets one", view: vacant(), rule: "vacant.restart_unready",
			with: func(v *View) { v.Local.Server, v.Local.PendingRestart = ServerStarting, true },
			want: []Action{StopServer{Fast: true}},
		},
		{name: "a server of unknown role is waited for", view: vacant(), rule: "vacant.wait_server", with: func(v *View) { v.Local.Role = pgstate.RoleUnknown }},
	}
}

func TestNextLeaderEpoch_MatchesRowExpectation(t *testing.T) {
	v := vacant()
	if got := nextLeaderEpoch(&v); got != acquiredByB()[0].(AcquireLeader).LeaderEpoch {
		t.Errorf("got %+v", got)
	}
}

func TestNextLeaderEpoch_SkipsTimelinesInArchive(t *testing.T) {
	v := vacant()
	v.Local.UsedTimeline = nextLeaderEpoch(&v).NextTimeline + 1
	if got := nextLeaderEpoch(&v).NextTimeline; got != v.Local.UsedTimeline+1 {
		t.Errorf("reserved timeline %d, although the archive has %d", got, v.Local.UsedTimeline)
	}
}
