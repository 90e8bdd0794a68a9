package election

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func blockRows() []row {
	other := func(v *View) { v.Local.SystemID = "7999" }
	return []row{
		{
			name: "no action before the store is read", view: healthyStandby(), rule: "store.unread", problem: true,
			with: func(v *View) { v.Store = Store{} },
		},
		{
			name: "no action before the local server is observed", view: healthyStandby(), rule: "local.unobserved",
			with: func(v *View) { v.Local = Local{} }, wake: time.Second,
		},
		{
			name: "waits for an unknown server with a known directory", view: downStandby(), rule: "local.unobserved",
			with: func(v *View) { v.Local.Server = ServerUnknown },
		},
		{
			name: "a standby of another system is left untouched", view: healthyStandby(), rule: "system.mismatch",
			with: other, problem: true,
			contains: "7999",
		},
		{
			name: "a primary of another system is demoted", view: healthyStandby(), rule: "system.mismatch",
			problem: true,
			with:    func(v *View) { other(v); v.Local.Role = pgstate.RolePrimary },
			want:    []Action{Demote{Why: "system identifier mismatch"}},
		},
		{
			name: "a stopped leader of another system releases the key", view: healthyLeader(), rule: "system.mismatch",
			problem: true,
			with:    func(v *View) { other(v); v.Local.Server = ServerDown },
			want:    []Action{ReleaseLeader{Why: "system identifier mismatch"}},
		},
		{
			name: "a standby leader of another system releases the key", view: healthyLeader(), rule: "system.mismatch",
			problem: true,
			with: func(v *View) {
				other(v)
				v.Local.Role, v.Local.Signal = pgstate.RoleStandby, true
			},
			want: []Action{StopServer{ReleaseAfter: true}},
		},
		{
			name: "a paused primary of another system is left untouched", view: healthyLeader(),
			rule: "system.mismatch", problem: true,
			with: func(v *View) { other(v); v.Policy.Pause = true },
		},
	}
}

func jobRows() []row {
	clone := func(v *View) { v.Job = Job{Kind: JobClone, Leader: "a", Peer: "a", For: leaderRev} }
	return []row{
		{
			name: "a primary's start is canceled at the margin", view: healthyLeader(), rule: "job.lease_lost",
			problem: true,
			with: func(v *View) {
				v.Job = Job{Kind: JobStart, Writable: true}
				v.LeaderLease.Sent = testNow - testTTL + 2*testMargin
			},
			want: []Action{CancelJob{Why: "leader lease lost"}},
		},
		{
			name: "a promotion is canceled when another member has the key", view: healthyLeader(),
			rule: "job.lease_lost", problem: true,
			with: func(v *View) {
				v.Job = Job{Kind: JobPromote, Writable: true}
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
			},
			want: []Action{CancelJob{Why: "leader lease lost"}},
		},
		{
			name: "a job is not canceled twice", view: healthyLeader(), rule: "job.running",
			with: func(v *View) { v.Job = Job{Kind: JobStart, Writable: true, Cancelling: true}; v.LeaderLease.Sent = 0 },
		},
		{
			name: "a promotion continues under a valid leader lease", view: healthyLeader(), rule: "job.running",
			with: func(v *View) { v.Job = Job{Kind: JobPromote, Writable: true} }, contains: "the promote job is running",
		},
		{
			name: "a clone is canceled when the agent stops", view: downStandby(), rule: "job.stop_requested",
			with: func(v *View) { clone(v); v.Stopping = true }, want: []Action{CancelJob{Why: "agent is shutting down"}},
		},
		{
			name: "a demotion is not canceled when the agent stops", view: downStandby(), rule: "job.running",
			with: func(v *View) { v.Job = Job{Kind: JobDemote}; v.Stopping = true },
		},
		{
			name: "a clone is canceled when its source loses the key", view: downStandby(), rule: "job.source_changed",
			with: func(v *View) {
				clone(v)
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
			},
			want: []Action{CancelJob{Why: "source lost the leader key"}},
		},
		{
			name: "a clone continues when the same leader rewrites its key", view: downStandby(), rule: "job.running",
			with:     func(v *View) { clone(v); v.Job.Detail, v.Store.Cluster.Leader.ModRevision = "method slow", 95 },
			contains: "(method slow)",
		},
		{
			name: "a clone of a standby continues when the same leader rewrites its key", view: downStandby(),
			rule: "job.running",
			with: func(v *View) { clone(v); v.Job.Peer, v.Store.Cluster.Leader.ModRevision = "c", 95 },
		},
		{
			name: "a smart shutdown is completed", view: healthyLeader(), rule: "server.smart_shutdown", problem: true,
			with: func(v *View) { v.Local.ShuttingDown = true }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a smart shutdown continues in a pause", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.ShuttingDown, v.Policy.Pause = true, true },
		},
		{
			name: "a stray target timeline needs a restart", view: healthyStandby(), rule: "member.stray_timeline",
			with: func(v *View) { v.Local.StrayTarget, v.Local.Streaming = true, false }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a standby that streams has no stray target", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.StrayTarget = true },
		},
		{
			name: "an isolated start ends with the leader", view: vacant(), rule: "server.end_isolation",
			with: func(v *View) { v.Local.Server, v.Local.Isolated = ServerStarting, true }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a clone continues without a leader", view: downStandby(), rule: "job.running",
			with: func(v *View) { clone(v); v.Store.Cluster.Leader = Leader{} },
		},
		{
			name: "a comparison is canceled when the leader changes", view: downStandby(), rule: "job.compare_obsolete",
			with: func(v *View) {
				v.Job = Job{Kind: JobCompare, Peer: "a", For: v.Store.Cluster.Leader.ModRevision}
				v.Store.Cluster.Revision++
				v.Store.Cluster.Leader = Leader{}
			},
			want: []Action{CancelJob{Why: "leader changed"}},
		},
		{
			name: "a comparison with the current leader continues", view: downStandby(), rule: "job.running",
			with: func(v *View) { v.Job = Job{Kind: JobCompare, Peer: "a", For: v.Store.Cluster.Leader.ModRevision} },
		},
	}
}

func stopRows() []row {
	stop := func(v *View) { v.Stopping, v.StopRequestedAt = true, testNow }
	down := func(v *View) { stop(v); v.Local.Server = ServerDown }
	return []row{
		{
			name: "a leader shuts down and releases the key once a standby has all WAL", view: healthyLeader(),
			rule: "stop.server", with: stop,
			want: []Action{StopServer{Fast: true, ReleaseAfter: true}},
		},
		{
			name: "a standby is shut down", view: healthyStandby(), rule: "stop.server", with: stop,
			want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a synchronous standby announces its shutdown first", view: syncVoter(), rule: "stop.announce",
			with: stop,
		},
		{
			name: "a synchronous standby that the primary has removed", view: syncVoter(), rule: "stop.server",
			with: func(v *View) { stop(v); publish(v, syncOf(setOf(1, "c"))) }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "the old set of a pending change still lists the member", view: syncVoter(), rule: "stop.announce",
			with: func(v *View) { stop(v); publish(v, syncOf(setOf(1, "b", "c"), setOf(1, "c"))) },
		},
		{
			name: "the only voter of a strict set cannot be removed", view: syncVoter(), rule: "stop.server",
			with: func(v *View) { stop(v); v.Policy.Sync.Strict = true; publish(v, syncOf(setOf(1, "b"))) },
			want: []Action{StopServer{Fast: true}},
		},
		{
			name: "the only voter of a set that may be empty", view: syncVoter(), rule: "stop.announce",
			with: func(v *View) { stop(v); publish(v, syncOf(setOf(1, "b"))) },
		},
		{
			name: "the primary does not remove the standby in time", view: syncVoter(), rule: "stop.server",
			with: func(v *View) { stop(v); v.StopRequestedAt -= 2 * v.Policy.LoopWait },
			want: []Action{StopServer{Fast: true}},
		},
		{
			name: "no wait for removal without a primary", view: syncVoter(), rule: "stop.server",
			with: func(v *View) { stop(v); v.Store.Cluster.Leader = Leader{} }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a frozen voter does not wait for removal", view: frozenVoter(), rule: "stop.server", with: stop,
			want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a standby listed in Patroni's fields", view: syncVoter(), rule: "stop.announce",
			with: func(v *View) { stop(v); publish(v, SyncState{Leader: "a", Standbys: []string{"B"}}) },
		},
		{
			name: "a member tagged nosync", view: syncVoter(), rule: "stop.server",
			with: func(v *View) { stop(v); v.Self.Tags.NoSync = true }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "an unread store does not delay the shutdown", view: healthyStandby(), rule: "stop.server",
			with: func(v *View) { stop(v); v.Store = Store{} }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a directory of another system does not delay the shutdown", view: healthyStandby(),
			rule: "stop.server",
			with: func(v *View) { stop(v); v.Local.SystemID = "7999" }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "the key of a server that is down is released", view: healthyLeader(), rule: "stop.release", with: down,
			want: []Action{ReleaseLeader{Why: "agent stopped"}},
		},
		{
			name: "the key is released even within the margin, because the server is down", view: healthyLeader(),
			rule: "stop.release",
			with: func(v *View) { down(v); v.LeaderLease.Sent = testNow - testTTL + testMargin/2 },
			want: []Action{ReleaseLeader{Why: "agent stopped"}},
		},
		{
			name: "an expired lease needs no release, so an unresponsive store causes no delay", view: healthyLeader(),
			rule: "stop.leave_lease",
			with: func(v *View) { down(v); v.LeaderLease.Sent = testNow - testTTL }, want: []Action{ForgetLeader{}},
		},
		{
			name: "a store that does not accept the release does not delay the exit", view: healthyLeader(),
			rule: "stop.leave_lease",
			with: func(v *View) { down(v); v.StopRequestedAt, v.Local.Since = testNow-time.Minute, testNow-ReleaseTimeout }, want: []Action{ForgetLeader{}},
		},
		{
			name: "the key is released even if the server stopped long before", view: healthyLeader(),
			rule: "stop.release",
			with: func(v *View) { down(v); v.StopRequestedAt, v.Local.Since = testNow, testNow-time.Minute },
			want: []Action{ReleaseLeader{Why: "agent stopped"}},
		},
		{
			name: "another member's key is not released", view: healthyLeader(), rule: "stop.leave_lease",
			with: func(v *View) {
				down(v)
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
			},
			want: []Action{ForgetLeader{}},
		},
		{name: "a standby that is down is done", view: downStandby(), rule: "stop.done", with: stop},
		{
			name: "an empty directory is done", view: emptyStore(), rule: "stop.done", with: stop,
		},
	}
}

func leaderLeaseRows() []row {
	taken := func(v *View) {
		v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
	}
	vanished := func(v *View) { v.Store.Cluster.Leader = Leader{} }
	late := func(v *View) { v.LeaderLease.Sent = testNow - testTTL + 2*testMargin }
	const why = "lease margin reached"
	return []row{
		{
			name: "paused at the margin: the lease is dropped and the server keeps running (row H-181)",
			view: healthyLeader(),
			rule: "lease.lost_in_pause", problem: true, with: func(v *View) { v.Policy.Pause = true; late(v) },
			want: []Action{ForgetLeader{}},
		},
		{
			name: "paused with the key expired: the server keeps running (row H-174)", view: healthyLeader(),
			rule: "lease.lost_in_pause", problem: true,
			with: func(v *View) { v.Policy.Pause = true; late(v); vanished(v) }, want: []Action{ForgetLeader{}},
		},
		{
			name: "paused with the key taken: the server keeps running (row H-057)", view: healthyLeader(),
			rule: "lease.lost_in_pause", problem: true, with: func(v *View) { v.Policy.Pause = true; taken(v) },
			want: []Action{ForgetLeader{}},
		},
		{
			name: "margin reached with the server down", view: healthyLeader(), rule: "lease.lost_server_down",
			with: func(v *View) { v.Local.Server = ServerDown; late(v) }, want: []Action{ForgetLeader{}},
		},
		{
			name: "taken by another member", view: healthyLeader(), rule: "lease.taken", problem: true, with: taken,
			contains: "acquired by c",
			want:     []Action{Demote{Why: "leader key taken"}},
		},
		{
			name: "taken under the same name with another lease (hazard 8)", view: healthyLeader(), rule: "lease.taken",
			problem: true,
			with:    func(v *View) { v.Store.Cluster.Leader.ModRevision, v.Store.Cluster.Leader.Lease = 95, 99 },
			want:    []Action{Demote{Why: "leader key taken"}},
		},
		{
			name: "an older snapshot with another leader proves nothing", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) {
				taken(v)
				v.Store.Cluster.Leader.ModRevision = 30
				v.Store.Cluster.Revision = leaderRev - 1
			},
		},
		{
			name: "the margin is reached to the nanosecond", view: healthyLeader(), rule: "lease.expiring",
			problem: true, with: late,
			want: []Action{Demote{Why: why}},
		},
		{
			name: "one nanosecond before the margin nothing happens", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { late(v); v.LeaderLease.Sent++ },
		},
		{
			name: "the floor for the granted TTL overrides a lower configured margin", view: healthyLeader(),
			rule: "lease.expiring", problem: true, want: []Action{Demote{Why: why}},
			with: func(v *View) {
				v.LeaderLease.TTL = 30 * time.Second
				v.LeaderLease.Sent = testNow - 30*time.Second + 2*MarginFloor(30*time.Second)
			},
		},
		{
			name: "a running server of unknown role is also demoted", view: healthyLeader(), rule: "lease.expiring",
			problem: true,
			with:    func(v *View) { late(v); v.Local.Server, v.Local.Role = ServerUnresponsive, pgstate.RoleUnknown },
			want:    []Action{Demote{Why: why}},
		},
		{
			name: "the holder recreates its deleted key", view: healthyLeader(), rule: "lease.key_deleted",
			problem: true, with: vanished,
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("a"),
				StatusRevision: statusRev,
			}}},
		},
		{
			name: "a key recreated while the server starts keeps the timelines of its epoch", view: healthyLeader(),
			rule: "lease.key_deleted", problem: true,
			with: func(v *View) {
				vanished(v)
				v.Local.Server, v.Local.Timeline = ServerStarting, 0
				v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline, v.Store.Cluster.LeaderEpoch.LSN = 4, 6, 77
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "a", ParentTimeline: 4, NextTimeline: 6, LSN: 77, Lease: leaseOf("a"),
			}}},
		},
		{
			name: "a key is not recreated after another member has led", view: healthyLeader(), rule: "lease.taken",
			problem: true,
			with: func(v *View) {
				vanished(v)
				v.Store.Cluster.LeaderEpoch.Holder, v.Store.Cluster.LeaderEpoch.ModRevision = "c", v.LeaderLease.Revision+1
			},
			want: []Action{Demote{Why: "leader key taken"}},
		},
		{
			name: "a key recreated before the promotion keeps its reserved timeline", view: healthyLeader(),
			rule: "lease.key_deleted", problem: true,
			with: func(v *View) {
				vanished(v)
				r := &v.Store.Cluster.LeaderEpoch
				r.Holder, r.ParentTimeline, r.NextTimeline, r.LSN = v.Self.Name, v.Local.Timeline, 6, 77
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "a", ParentTimeline: 1, NextTimeline: 6, LSN: 77, Lease: leaseOf("a"),
			}}},
		},
		{
			name: "a key that the holder has released is not recreated", view: healthyLeader(), rule: "lease.key_deleted",
			with: func(v *View) {
				vanished(v)
				v.Store.Cluster.Release = Release{LeaderRevision: v.LeaderLease.Revision, ModRevision: v.Store.Cluster.Revision}
			},
			wake: shortRetry,
		},
		{
			name: "the key cannot be recreated without a lease", view: healthyLeader(), rule: "lease.key_deleted",
			problem: true,
			with:    func(v *View) { vanished(v); v.Lease = 0 }, wake: shortRetry,
		},
		{
			name: "a key on this member's lease was handed over", view: healthyStandby(), rule: "lease.adopt",
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: leaseOf("b")}
			},
			want: []Action{AdoptHandOver{Revision: 95}},
		},
		{
			name: "the key was restored at its old revision on a new lease", view: healthyLeader(), rule: "lease.adopt",
			with: func(v *View) { v.LeaderLease.Lease++ },
			want: []Action{AdoptHandOver{Revision: healthyLeader().LeaderLease.Revision}},
		},
		{
			name: "observing the recreated key before the response does not demote", view: healthyLeader(),
			rule: "lease.adopt",
			with: func(v *View) { v.Store.Cluster.Leader.ModRevision = 95 }, want: []Action{AdoptHandOver{Revision: 95}},
		},
		{
			name: "a key on this member's lease does not extend the deadline", view: healthyLeader(),
			rule: "lease.expiring", problem: true,
			with: func(v *View) { v.Store.Cluster.Leader.ModRevision = 95; late(v) }, want: []Action{Demote{Why: why}},
		},
	}
}

func pauseRows() []row {
	pause := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Policy.Pause = true
			if f != nil {
				f(v)
			}
		}
	}
	primary := func(v *View) { v.Local.Role, v.Local.Signal = pgstate.RolePrimary, false }
	ofPatroni := func(v *View) {
		primary(v)
		v.Store.Cluster.LeaderEpoch, v.Store.Cluster.Leader.Lease = LeaderEpoch{}, 99
		v.Self.APIURL = "http://a/patroni"
		v.Store.Cluster.Members = slices.Clone(v.Store.Cluster.Members)
		m := v.Store.Cluster.member("a")
		m.PghaVersion, m.APIURL = "", v.Self.APIURL
	}
	taken := RestoreLeaderKey{LeaderEpoch: LeaderEpoch{Epoch: 1, Holder: "a", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("a"), StatusRevision: statusRev}}
	return []row{
		{
			name: "a primary left running by a Patroni of the same name stays the leader", view: testView("a"),
			rule: "member.take_over_patroni", wake: shortRetry,
			with: pause(ofPatroni), want: []Action{taken},
		},
		{
			name: "a primary left by Patroni stays the leader if the pause has already ended", view: testView("a"),
			rule: "member.take_over_patroni", wake: shortRetry,
			with: ofPatroni, want: []Action{taken},
		},
		{
			name: "a primary left by Patroni waits for a lease", view: testView("a"), rule: "member.take_over_patroni",
			wake: shortRetry,
			with: func(v *View) { ofPatroni(v); v.Lease = 0 },
		},
		{
			name: "a Patroni of the same name at another address may be alive", view: testView("a"),
			rule: "member.demote", problem: true,
			with: func(v *View) { ofPatroni(v); v.Self.APIURL = "http://copy/patroni" },
			want: []Action{Demote{Why: "another member leads"}},
		},
		{
			name: "a primary of another system was not led by that Patroni", view: testView("a"),
			rule: "system.mismatch", problem: true,
			with: func(v *View) { ofPatroni(v); v.Local.SystemID = "2" },
			want: []Action{Demote{Why: "system identifier mismatch"}},
		},
		{
			name: "a key written by pgha is not taken over", view: testView("a"), rule: "pause.primary_without_key",
			problem: true,
			with:    pause(func(v *View) { primary(v); v.Store.Cluster.Leader.Lease = 99 }),
		},
		{
			name: "a running primary acquires a vacant key", view: vacant(), rule: "pause.take_free_key",
			with: pause(func(v *View) { primary(v); v.Store.Cluster.LeaderEpoch.Holder = "b" }),
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
		{
			// Seed 2305843013213714225: the history of the other member's timeline was never published.
			name: "a primary does not acquire the key after another member has led", view: vacant(),
			rule: "pause.primary_without_key", problem: true,
			with: pause(primary),
		},
		{
			name: "a server promoted manually without a leader acquires the key", view: vacant(),
			rule: "pause.take_free_key",
			with: pause(func(v *View) {
				primary(v)
				v.Local.PromotedWithoutLeader, v.Local.Timeline = true, 2
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: 96}
			}),
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 2, NextTimeline: 3 + ForeignTimelines, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
		{
			name: "a manually promoted server does not acquire the key if the last leader may write", view: vacant(),
			rule: "pause.primary_without_key", problem: true, contains: "will be lost",
			with: pause(func(v *View) { primary(v); v.Local.PromotedWithoutLeader, v.Local.Timeline = true, 2 }),
		},
		{
			name: "a vacant key is not acquired before the vacancy is proven", view: vacant(),
			rule: "pause.primary_without_key", want: []Action{CheckLease{Lease: leaseOf("a")}}, problem: true,
			with: pause(func(v *View) { primary(v); v.Store.Vacancy.LeaseExpired = pgstate.No }),
		},
		{
			name: "a vacant key is not acquired for an unknown system", view: vacant(),
			rule: "pause.primary_without_key", problem: true,
			with: pause(func(v *View) { primary(v); v.Store.Cluster.Initialize = Initialize{} }),
		},
		{
			// Seed 2305843009213696163: the other members were rewound to it when the pause ended.
			name: "a primary on an old timeline does not acquire the key", view: vacant(),
			rule: "pause.primary_without_key", problem: true,
			with: pause(func(v *View) {
				primary(v)
				v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
			}),
		},
		{
			// Seed 2305843009643731534: the other leader's acknowledged commits would have been overwritten.
			name: "a primary on an old timeline must become a standby even if it is the candidate", view: vacant(),
			rule: "pause.primary_without_key", problem: true,
			with: pause(func(v *View) {
				primary(v)
				v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
				v.Store.Cluster.Failover = FailoverRequest{Candidate: "b"}
			}),
		},
		{
			name: "the key of a leader that is down is released", view: healthyLeader(), rule: "pause.release",
			problem: true,
			with:    pause(func(v *View) { v.Local.Server = ServerDown }),
			want:    []Action{ReleaseLeader{Why: "server down while paused"}},
		},
		{
			name: "a primary without the key keeps running", view: healthyStandby(), rule: "pause.primary_without_key",
			problem: true, with: pause(primary),
		},
		{
			name: "an unresponsive primary without the key keeps running", view: healthyStandby(),
			rule: "pause.primary_without_key", problem: true,
			with: pause(func(v *View) { primary(v); v.Local.Server = ServerUnresponsive }),
		},
		{
			name: "a starting primary without the key keeps running", view: healthyStandby(),
			rule: "pause.primary_without_key", problem: true,
			with: pause(func(v *View) { primary(v); v.Local.Server = ServerStarting }),
		},
		{name: "no member is elected", view: vacant(), rule: "pause.no_leader", problem: true, with: pause(nil)},
		{
			name: "the candidate of a manual failover is elected", view: vacant(), rule: "race.acquire",
			with: pause(func(v *View) { v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90} }),
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
		{
			name: "a leader's starting server is left untouched", view: healthyLeader(), rule: "pause.leader_not_running",
			with: pause(func(v *View) { v.Local.Server = ServerStarting }),
		},
		{
			name: "the last leader's server acquires its key immediately", view: pausedAway(),
			rule: "pause.take_free_key", with: pause(nil), want: acquiredByA(),
		},
		{name: "a paused leader leads", view: healthyLeader(), rule: "leader.steady", with: pause(nil)},
		{name: "a paused standby follows", view: healthyStandby(), rule: "member.steady", with: pause(nil)},
	}
}
