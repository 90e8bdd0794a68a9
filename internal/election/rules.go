package election

import (
	"cmp"
	"fmt"
	"time"
)

// roleRules are evaluated from top to bottom, and the first that applies produces the plan. The order is significant:
// each rule may assume that no earlier rule applied.
//
//nolint:gochecknoglobals // a constant in all but name
var roleRules = []rule{
	// Facts that must be known before any action.
	{
		id:   "store.unread",
		doc:  "The agent does nothing: it has not read etcd yet since it started. The fencer watches a running server meanwhile.",
		when: func(v *View) bool { return !v.Store.Seen && !v.Stopping },
		then: func(v *View) Plan { return problem("etcd has not answered yet", "an answer from any etcd member") },
	},
	{
		id:  "local.unobserved",
		doc: "The agent does nothing: it has not looked at its data directory and server yet.",
		when: func(v *View) bool {
			return !v.Own.Held() && (v.Local.Data == DataUnknown || v.Local.Server == ServerUnknown)
		},
		then: func(v *View) Plan { return do("the agent has not looked at its server yet").wake(time.Second) },
	},
	{
		id:  "system.mismatch",
		doc: "The agent never touches this data directory, and its server never leads: it belongs to another cluster than the one in etcd.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			return in.State == BootstrapDone && v.Local.SystemID != "" && v.Local.SystemID != in.SystemID && v.Job.Kind == JobNone && !v.Stopping
		},
		then: refuseSystem,
	},

	// The leader cannot reach etcd. This precedes everything that needs the leader key, including jobs.
	{
		id: "leader.failsafe",
		doc: "The leader asks every other member for a promise not to take the leader key: etcd has been silent for longer than a renewal may take, " +
			"and `failsafe_mode` is on. If all promise, it leads on for another `ttl`. A refusal or no answer changes nothing (hole 15).",
		when: (*View).failsafeDue,
		then: requestPromises,
	},

	// A job is running.
	{
		id:   "job.lease_lost",
		doc:  "The agent calls off a job that may make the server writable: the leader lease is about to end, or another member has taken the leader key.",
		when: func(v *View) bool { return v.Job.Writable && v.jobRuns() && !v.leads() },
		then: func(v *View) Plan {
			return problem("the "+string(v.Job.Kind)+" job needs the leader key, which this member does not hold safely any more", "", CancelJob{Why: "leader key not safely held"})
		},
	},
	{
		id:   "job.stop_requested",
		doc:  "The agent was told to stop. It calls off a clone, a rewind, a comparison or a bootstrap first.",
		when: func(v *View) bool { return v.Stopping && v.jobRuns() && cancelledByStop(v.Job.Kind) },
		then: func(v *View) Plan {
			return do("the agent stops and calls off the "+string(v.Job.Kind)+" job", CancelJob{Why: "agent stops"})
		},
	},
	{
		id:   "job.source_changed",
		doc:  "The agent calls off a clone, to begin it again: another member leads now than the one that it copies from.",
		when: cloneSourceReplaced,
		then: func(v *View) Plan {
			return do(v.Store.Cluster.Leader.Name+" leads now, and the clone copies from "+v.Job.Detail, CancelJob{Why: "source lost the leader key"})
		},
	},
	{
		id: "job.compare_obsolete",
		doc: "The agent calls off the comparison of its history with a member that does not lead any more. " +
			"The comparison may wait long for a node that is cut off, and this member may have to lead.",
		when: func(v *View) bool {
			c := &v.Store.Cluster
			return v.Job.Kind == JobCompare && v.jobRuns() && v.Job.For != 0 && c.Revision > v.Job.For && c.Leader.ModRevision != v.Job.For
		},
		then: func(v *View) Plan {
			return do(v.Job.Detail+" does not lead any more, so there is no need to compare histories with it", CancelJob{Why: "its leader leads no more"})
		},
	},
	{
		id:   "job.running",
		doc:  "The agent waits for the end of its running job, such as a start, a promotion or a clone.",
		when: func(v *View) bool { return v.Job.Kind != JobNone },
		then: func(v *View) Plan {
			if v.Job.Detail == "" {
				return do("the " + string(v.Job.Kind) + " job is running")
			}
			return do("the " + string(v.Job.Kind) + " job is running (" + v.Job.Detail + ")")
		},
	},

	// The agent is stopping, together with its server.
	{
		id: "stop.withdraw_vote",
		doc: "The agent stops and withdraws its vote against the leader, if etcd answers. A vote is valid only while the server receives no WAL, " +
			"and nobody sees to that once the server is started without pgha.",
		when: func(v *View) bool {
			return v.Stopping && v.down() && !v.Own.Held() && v.voteOutstanding() && v.bound() && v.Fresh()
		},
		then: withdrawVoteToStop,
	},
	{
		id:  "stop.release",
		doc: "The agent stops, its server is down, and it gives up the leader key, so that a successor need not wait for the lease. It tries for three seconds.",
		when: func(v *View) bool {
			return v.Stopping && v.down() && v.Own.Held() && v.Now < v.Own.ExpiresAt() && !v.keyTaken() &&
				v.Now < max(v.StopAsked, v.Local.Since)+ReleasePatience
		},
		then: func(v *View) Plan {
			return do("the agent stops, and its server is down", ReleaseLeader{Why: "agent stopped"})
		},
	},
	{
		id:   "stop.leave_lease",
		doc:  "The agent stops and leaves the leader key to expire: it has lost the key already, or etcd does not answer.",
		when: func(v *View) bool { return v.Stopping && v.down() && v.Own.Held() },
		then: func(v *View) Plan {
			return do("the agent stops, its server is down, and the leader key is lost or expires by itself", ForgetLeader{})
		},
	},
	{
		id:   "stop.done",
		doc:  "The agent stops: its server is down, and nothing is left to do.",
		when: func(v *View) bool { return v.Stopping && v.down() },
		then: func(v *View) Plan { return do("the agent stops, and its server is down") },
	},
	{
		id: "stop.announce",
		doc: "The agent stops, and first says in its member key that it is leaving: commits may wait for this standby. " +
			"The shutdown waits until the primary has taken it out of the synchronous set, for two `loop_wait` at most (row H-137).",
		when: func(v *View) bool { return v.Stopping && v.awaitsSyncRemoval(v.StopAsked) },
		then: func(v *View) Plan { return v.waitForSyncRemoval("the agent stops", v.StopAsked) },
	},
	{
		id: "stop.server",
		doc: "The agent stops and shuts its server down cleanly. A leader gives up the leader key once its server can write no more and the best standby has all of its WAL, " +
			"or else when no process of the server is left.",
		when: func(v *View) bool { return v.Stopping },
		then: func(v *View) Plan {
			if !v.Own.Held() {
				return do("the agent stops and shuts its server down", StopServer{Fast: true})
			}
			return do("the agent stops and shuts its server down", StopServer{Fast: true, ReleaseAfter: true, Successor: successor(v)})
		},
	},

	// etcd was restored from an older backup.
	{
		id: "store.restore_leader_key",
		doc: "The primary writes its leader key again, over the old one, and with it the set of synchronous standbys. It does so in a pause, too. " +
			"etcd went back in time, as after a restore from an older copy, and shows who led before (hole 25).",
		when: func(v *View) bool { return v.outdated() && mayRestoreKey(v) },
		then: restoreLeaderKey,
	},
	{
		id: "store.wait_after_rollback",
		doc: "This member stays as it is: it neither follows another leader, nor leads, nor makes a new cluster. etcd went back in time and shows who led before the last leader. " +
			"That one writes its leader key again, or the old key expires (hole 25).",
		when: func(v *View) bool {
			// A key that outlasts the old one may be a newer key, written before this agent first read the store.
			c := &v.Store.Cluster
			return v.outdated() && !v.Own.Held() && v.Now-v.Store.Back.At < staleKeyTTLs*v.Policy.TTL && (c.Leader.Present && !v.writable() || c.Initialize.State != BootstrapDone)
		},
		then: waitAfterRollback,
	},

	// The leader lease is lost or in doubt. The rules after this group never apply to a member that held the key and no
	// longer holds it safely.
	{
		id:   "lease.lost_in_pause",
		doc:  "Paused: the agent drops its claim to the leader key and leaves the server running. The leader lease is about to end, or another member has taken the key.",
		when: func(v *View) bool { return v.Policy.Pause && v.Own.Held() && !v.leads() },
		then: func(v *View) Plan {
			return problem("paused: this member does not hold the leader key safely any more, and its server is left as it is", "the end of the pause", ForgetLeader{})
		},
	},
	{
		id:   "lease.lost_server_down",
		doc:  "The agent drops its claim to the leader key, and its server is down already. The leader lease is about to end, or another member has taken the key.",
		when: func(v *View) bool { return v.Own.Held() && !v.leads() && v.down() },
		then: func(v *View) Plan { return do("the leader key is lost, and the server is down", ForgetLeader{}) },
	},
	{
		id: "lease.lost_as_standby",
		doc: "The leader of a standby cluster drops its claim to the leader key, and its server, which is a standby, runs on. " +
			"The leader lease is about to end, or another member has taken the key.",
		when: func(v *View) bool { return v.Own.Held() && !v.leads() && onlyReads(v) },
		then: func(v *View) Plan {
			return problem("this member does not hold the leader key safely any more, and its server only reads", "an answer from a majority of etcd", ForgetLeader{})
		},
	},
	{
		id:   "lease.taken",
		doc:  "The agent stops its server at once: another member has taken the leader key. It goes by the revision of the key, not by the name in it (holes 4 and 8).",
		when: (*View).keyTaken,
		then: func(v *View) Plan {
			return problem("the leader key was taken over by "+cmp.Or(v.Store.Cluster.Leader.Name, v.Store.Cluster.LeaderEpoch.Holder), "", Demote{Why: "leader key taken"})
		},
	},
	{
		id:   "lease.expiring",
		doc:  "The agent stops its server at once: the leader lease was not renewed in time, and another member may lead when it ends.",
		when: func(v *View) bool { return v.Own.Held() && v.Now >= v.Own.DemoteAt(v.Policy.Margin) },
		then: func(v *View) Plan {
			return problem("the leader lease was last renewed "+ago(v.Now-v.Own.Sent)+" ago and is about to end", "an answer from a majority of etcd", Demote{Why: "lease margin reached"})
		},
	},
	{
		id:   "lease.key_deleted",
		doc:  "The leader writes its leader key again: somebody deleted the key, and nobody else may take it before the lease would have ended.",
		when: func(v *View) bool { return v.keyVanished() && v.leads() },
		then: func(v *View) Plan {
			if v.Lease == 0 {
				return problem("the leader key was deleted together with its lease", "a new lease").wake(shortRetry)
			}
			return problem("the leader key was deleted, and its lease is still good", "", AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)})
		},
	},
	{
		id:   "lease.adopt",
		doc:  "This member leads from now on: the leader key hangs on its own lease. Either the last leader handed the key over, or this agent wrote it and the answer was lost.",
		when: func(v *View) bool { return (!v.Own.Held() || v.keyMoved()) && v.keyOnOwnLease() },
		then: func(v *View) Plan {
			return do("the leader key was handed over to this member", AdoptHandOver{Revision: v.Store.Cluster.Leader.ModRevision})
		},
	},
	{
		id: "store.key_without_lease",
		doc: "This member deletes the leader key: it hangs on no lease. Somebody wrote it by hand, so nobody holds it, and it would never expire. " +
			"Who leads then follows as after any deletion. Paused: the key stays.",
		when: func(v *View) bool { return v.unleasedKey() && !v.Own.Held() && !v.Policy.Pause },
		then: func(v *View) Plan {
			l := &v.Store.Cluster.Leader
			return problem("the leader key names "+l.Name+" and hangs on no lease", "", DeleteStrayKey{Name: l.Name, Revision: l.ModRevision})
		},
	},
	{
		id: "member.take_over_patroni",
		doc: "This member takes over the leader key of the Patroni whose place it took, in a pause or just after it. " +
			"That Patroni left its server running as the primary, as it does when it is stopped in a pause.",
		when: leftByPatroni,
		then: takeOverPatroni,
	},

	// The cluster is paused. These rules keep later rules from starting, stopping or promoting servers (rows H-174 to
	// H-181).
	{
		id: "pause.take_free_key",
		doc: "Paused: a running primary takes the free leader key. It does not if another member has led after it, " +
			"because the commits made there would be lost.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			return v.Policy.Pause && v.noLeader() && !v.Own.Held() && v.primary() && in.State == BootstrapDone && in.SystemID == v.Local.SystemID &&
				vacancyProven(v) && retakeRefusal(v) == ""
		},
		then: func(v *View) Plan {
			return do("paused: the leader key is free, and this server is a primary", acquire(v))
		},
	},
	{
		id:   "pause.release",
		doc:  "Paused: the leader gives up the leader key, because its server is down. Nobody is started or promoted.",
		when: func(v *View) bool { return v.Policy.Pause && v.Own.Held() && v.down() && v.Local.Data == DataCluster },
		then: func(v *View) Plan {
			return problem("paused: the leader's server is down", "", ReleaseLeader{Why: "server down while paused"})
		},
	},
	{
		id:   "pause.primary_without_key",
		doc:  "Paused: this primary runs on without the leader key, and a person is told.",
		when: func(v *View) bool { return v.Policy.Pause && !v.Own.Held() && v.writable() },
		then: leavePrimaryWithoutKey,
	},
	{
		id:  "pause.no_leader",
		doc: "Paused: nobody leads, and only a member that an operator names may take the leader key.",
		when: func(v *View) bool {
			return v.Policy.Pause && v.noLeader() && !v.Own.Held() && v.Store.Cluster.Failover.Candidate != v.Self.Name
		},
		then: func(v *View) Plan {
			return problem("paused: the cluster has no leader", "the end of the pause, or a failover by hand")
		},
		steady: true,
	},
	{
		id:  "pause.leader_not_running",
		doc: "Paused: the leader does nothing about its server, which does not answer, or is starting or stopping. An operator can ask for another leader or a restart.",
		when: func(v *View) bool {
			return v.Policy.Pause && v.Own.Held() && v.Local.Server != ServerRunning && !v.operatorOverride()
		},
		then: func(v *View) Plan {
			return waits("paused: the leader's server is not running", "the end of the pause, or a failover or restart by hand")
		},
		steady: true,
	},

	// This member is the leader, and its server is down or in the wrong state.
	{
		id:  "leader.unobserved",
		doc: "The leader waits: its agent has just started and has not looked at the server yet.",
		when: func(v *View) bool {
			return v.leads() && (v.Local.Data == DataUnknown || v.Local.Server == ServerUnknown)
		},
		then: func(v *View) Plan { return do("the agent has not looked at its server yet").wake(time.Second) },
	},
	{
		id:   "leader.data_missing",
		doc:  "The leader stops its server and then gives up the leader key to somebody who has the data: its data directory is gone or cannot be read.",
		when: func(v *View) bool { return v.leads() && v.Local.Data != DataCluster },
		then: func(v *View) Plan {
			if v.down() {
				return problem("the data directory is gone: "+v.Local.DataDetail, "", ReleaseLeader{Why: "data directory gone"})
			}
			return problem("the data directory is gone under the running server: "+v.Local.DataDetail, "", Demote{Why: "data directory gone"})
		},
	},
	{
		id:   "leader.fencer_lost",
		doc:  "The leader waits for its fencer, which does not answer. `/primary` answers 503 until it does, and the deadline that the fencer was given stands.",
		when: func(v *View) bool { return v.leads() && !v.Fencer.Alive },
		then: func(v *View) Plan {
			return problem("the fencer does not answer", "a fencer that starts again and takes over the server")
		},
	},
	{
		id:   "leader.wait_backends",
		doc:  "The leader waits until no process of its server is left. The postmaster is gone, but a backend could still acknowledge a commit (hole 7).",
		when: func(v *View) bool { return v.leads() && v.Local.Server == ServerDying },
		then: func(v *View) Plan {
			return waits("the postmaster is gone, and its other processes are being ended", "proof that no process is left")
		},
	},
	{
		id:   "leader.start_failed",
		doc:  "The leader gives up the leader key, so that a standby takes over: its server failed to start three times.",
		when: func(v *View) bool { return v.leads() && v.down() && startExhausted(v) },
		then: func(v *View) Plan {
			r := v.Result(JobStart)
			return problem(fmt.Sprintf("the server failed to start %d times: %s", r.Failures, r.Err), "", ReleaseLeader{Why: "server does not start"})
		},
	},
	{
		id: "remote.stay_primary",
		doc: "The leader takes `standby_cluster` out of the configuration and stays the primary, because it cannot follow the remote cluster, " +
			"or that one lacks some of its WAL. Where the section names no host: because its WAL does not get to its archive.",
		when: func(v *View) bool { return v.mustStepDown() && !v.steppedDown() && stepDownRefusal(v) != "" },
		then: func(v *View) Plan {
			why := stepDownRefusal(v)
			return problem("this cluster does not become a standby cluster: "+why, "", LeadOn{Why: why})
		},
	},
	{
		id: "remote.step_down",
		doc: "The leader stops its primary, because the configuration asks for a standby cluster. First it looks whether it could follow the remote cluster, " +
			"and afterwards whether that one has all of its WAL. Where the section names no host, its archive must have all.",
		when: func(v *View) bool { return v.mustStepDown() && !v.steppedDown() },
		then: func(v *View) Plan {
			return do("the configuration asks for a standby cluster", StepDown{To: v.Policy.Remote})
		},
	},
	{
		id:   "remote.start",
		doc:  "The leader of a standby cluster starts its server as a standby, which streams from the remote cluster.",
		when: func(v *View) bool { return v.leadsStandbyCluster() && v.down() },
		then: func(v *View) Plan {
			r := v.Policy.Remote
			if !v.free() { // still frozen against the previous leader until the snapshot shows the new epoch
				r = Source{}
			}
			return startStandby(v, "the server is down", StartStandby{Upstream: r.Name, ConnURL: r.ConnURL})
		},
	},
	{
		id: "leader.reserve",
		doc: "The leader gives up the leader key, so that the next leader, this member perhaps, reserves a new timeline number. " +
			"This server was promoted already under the present key. A second promotion could make a timeline with a number that another member uses, too (hole 10).",
		when: func(v *View) bool {
			return reservationUsed(v) && (v.toBePromoted() || v.leads() && mustStartAsStandby(v))
		},
		then: func(v *View) Plan {
			why := fmt.Sprintf("timeline %d, which was reserved for this leader, is used already", v.Store.Cluster.LeaderEpoch.NextTimeline)
			if v.down() {
				return problem(why, "", ReleaseLeader{Why: why})
			}
			return problem(why, "", stopAndRelease())
		},
	},
	{
		id: "leader.start_as_standby",
		doc: "The leader starts its server as a standby and promotes it afterwards. The server was a standby when it stopped. " +
			"Or its `synchronous_standby_names` asks for less than what is published, and a primary would acknowledge commits too early.",
		when: func(v *View) bool { return v.leads() && mustStartAsStandby(v) },
		then: func(v *View) Plan {
			if !v.Local.Signal {
				return problem("synchronous_standby_names in the server's files asks for less than what is published", "", StartStandby{})
			}
			return do("the server stopped before its promotion", StartStandby{})
		},
	},
	{
		id: "leader.crash_release",
		doc: "The leader gives up the leader key rather than start its server again: the cluster is synchronous, and enough standbys run to elect a new leader. " +
			"They lose nothing, and are faster than a crash recovery.",
		when: func(v *View) bool { return v.leads() && v.down() && votersRun(v) },
		then: func(v *View) Plan {
			return problem("the server is down, and enough synchronous standbys run to take over", "", ReleaseLeader{Why: "server down"})
		},
	},
	{
		id:  "leader.crash_release_at_once",
		doc: "The leader gives up the leader key rather than start its server again: `primary_start_timeout` is 0, and another member could lead.",
		when: func(v *View) bool {
			return v.leads() && v.down() && v.Policy.PrimaryStartTimeout == 0 && v.anotherCouldLead(false)
		},
		then: func(v *View) Plan {
			return problem("the server is down, and primary_start_timeout is 0", "", ReleaseLeader{Why: "server down"})
		},
	},
	{
		id:   "leader.restart_in_place",
		doc:  "The leader starts its server again as the primary that it was. That loses nothing and keeps the timeline.",
		when: func(v *View) bool { return v.leads() && v.down() },
		then: func(v *View) Plan { return do("the leader's server is down", StartPrimary{}) },
	},

	// An operator requested another leader while this leader's server is unresponsive or in recovery. It cannot shut
	// down cleanly and wait for the candidate, as switchover.hand_over does. Without such a request the server is never
	// killed on suspicion.
	{
		id: "failover.refused",
		doc: "A leader whose server hangs or recovers refuses to make way for the candidate that an operator named, and says why: " +
			"that one cannot or must not take over. Nothing was touched.",
		when: func(v *View) bool { return v.leads() && v.failoverDue() && failoverRefusal(v) != "" },
		then: func(v *View) Plan {
			why := failoverRefusal(v)
			return problem("failover refused: "+why, "", ClearFailover{Revision: v.Store.Cluster.Failover.ModRevision, Why: why})
		},
	},
	{
		id:  "failover.probe_candidate",
		doc: "A leader whose server hangs or recovers asks the candidate that an operator named whether it may lead, before it makes way.",
		when: func(v *View) bool {
			return v.leads() && v.failoverDue() && (!candidateProbed(v) || candidateUnfit(v) != "")
		},
		then: probeCandidate,
	},
	{
		id: "failover.keep_commits",
		doc: "A leader whose server hangs or recovers turns a failover by hand into a switchover, because the cluster is synchronous. " +
			"The candidate is preferred then, but leads only if it holds every acknowledged commit.",
		when: func(v *View) bool {
			return v.leads() && v.failoverDue() && v.Store.Cluster.Sync.Active() && !v.Store.Cluster.Failover.IsSwitchover()
		},
		then: func(v *View) Plan {
			f := v.Store.Cluster.Failover
			return problem("the synchronous standbys vote on whether "+f.Candidate+" holds every commit", "",
				NameCandidate{Leader: v.Self.Name, Candidate: f.Candidate, Revision: f.ModRevision})
		},
	},
	{
		id: "failover.stop_server",
		doc: "A leader whose server hangs or recovers stops the server and gives up the leader key: an operator asked for another leader, which may lead. " +
			"The stop is clean if that works at once, and by force otherwise.",
		when: func(v *View) bool { return v.leads() && v.failoverDue() },
		then: func(v *View) Plan {
			return problem("an operator asked for "+v.Store.Cluster.Failover.Candidate+" to lead, and the server here "+unreadyState(v), "",
				StopServer{Fast: v.Local.Server == ServerSilent, ReleaseAfter: true})
		},
	},

	// This member is the leader, and its server is starting, unresponsive or awaiting promotion.
	{
		id:   "leader.start_timeout",
		doc:  "The leader stops its server and gives up the leader key: the start takes longer than `primary_start_timeout`, and another member could lead.",
		when: func(v *View) bool { return v.leads() && startsTooLong(v) && v.anotherCouldLead(true) },
		then: func(v *View) Plan {
			return problem("the server has been starting for "+ago(v.Now-v.Local.Since), "", StopServer{ReleaseAfter: true})
		},
	},
	{
		id:   "leader.starting",
		doc:  "The leader keeps the leader key while its server starts, which includes crash recovery.",
		when: func(v *View) bool { return v.leads() && v.Local.Server == ServerStarting },
		then: func(v *View) Plan {
			return waits("the server is starting", "the end of its recovery, or primary_start_timeout")
		},
		steady: true,
	},
	{
		id: "remote.restart",
		doc: "The leader of a standby cluster restarts its standby: an operator asked for that, or PostgreSQL has paused the replay, " +
			"as the remote primary has a larger setting, which a standby takes over only at its start.",
		when: func(v *View) bool {
			needsRestart := v.standby() && v.Local.Outgrown != "" && !v.Policy.Pause && v.retryIn(JobRestart) == 0
			return v.leadsStandbyCluster() && v.Local.Role == RoleStandby && (v.restartRequested() || needsRestart)
		},
		then: restartStandby,
	},
	{
		id:   "remote.refuse_restart",
		doc:  "Paused: the leader refuses to restart its server, which is a primary: the configuration asks for a standby cluster, and none is started as a primary there.",
		when: func(v *View) bool { return v.leadsStandbyCluster() && v.restartRequested() },
		then: func(v *View) Plan {
			c, _ := v.command(CommandRestart)
			why := "the configuration asks for a standby cluster, in which no server is started as a primary"
			return problem("restart refused: "+why, "", RefuseCommand{Command: c.ID, Why: why})
		},
	},
	{
		id:   "leader.restart_command",
		doc:  "The leader restarts its server, which runs or hangs, because an operator asked for that.",
		when: func(v *View) bool { return v.leads() && v.restartRequested() && v.Local.Role == RolePrimary },
		then: restartForOperator,
	},
	{
		id: "leader.unresponsive",
		doc: "The leader keeps the leader key although its server does not answer, and a person is told. " +
			"An overloaded server looks the same, and to kill it could cost more than it saves.",
		when: func(v *View) bool { return v.leads() && v.Local.Server == ServerSilent },
		then: func(v *View) Plan {
			return problem("the server has not answered for "+ago(v.Now-v.Local.Since), "an answer, its exit, or a failover or restart by hand")
		},
		steady: true,
	},
	{
		id: "leader.wait_snapshot",
		doc: "The new leader of a synchronous cluster waits with its promotion until etcd shows the synchronous set that came with the leader key. " +
			"That set says what its commits must wait for.",
		when: func(v *View) bool {
			return v.toBePromoted() && v.snapshotOld() && (v.Policy.Sync.Mode != SyncOff || v.Store.Cluster.Sync.Active())
		},
		then: func(v *View) Plan { return do("waiting for etcd to show the synchronous set").wake(shortRetry) },
	},
	{
		id:   "leader.wait_config",
		doc:  "The leader does not promote its standby: it cannot read the configuration in etcd, which may ask for a standby cluster.",
		when: func(v *View) bool { return v.toBePromoted() && v.Store.ConfigUnread },
		then: func(v *View) Plan {
			return problem("it is not known whether this is a standby cluster", "a configuration that can be read: pghactl edit-config")
		},
	},
	{
		id: "leader.promote",
		doc: "This member holds the leader key and promotes its standby. After three failures, or one refusal (by `pre_promote`, say), it stops the server and gives up the key, " +
			"so that another member may try. The stop is immediate, since nobody could write to the server yet.",
		when: (*View).toBePromoted,
		then: promote,
	},

	// This member is the leader, its server is running, and an operator requested a switchover.
	{
		id: "switchover.observe",
		doc: "The leader looks at who streams from it before it judges a switchover: the request is newer than the last look, " +
			"or the candidate has not had time to connect.",
		when: func(v *View) bool {
			return v.switchoverRequested() && (v.Local.At < v.Store.FailoverAt || mayConnectSoon(v, v.Store.Cluster.Failover.Candidate))
		},
		then: func(v *View) Plan {
			return do("looking at the standbys before the switchover").wake(50 * time.Millisecond)
		},
	},
	{
		id:   "switchover.refused",
		doc:  "The leader refuses a switchover that cannot be done, and says why. Nothing was touched.",
		when: func(v *View) bool { return v.switchoverRequested() && switchoverRefusal(v) != "" },
		then: func(v *View) Plan {
			why := switchoverRefusal(v)
			return problem("switchover refused: "+why, "", ClearFailover{Revision: v.Store.Cluster.Failover.ModRevision, Why: why})
		},
	},
	{
		id:   "switchover.scheduled",
		doc:  "The leader leads on: the switchover is scheduled for later.",
		when: func(v *View) bool { return v.switchoverRequested() && v.untilScheduled() > 0 },
		then: func(v *View) Plan {
			return do("a switchover is scheduled for " + v.Store.Cluster.Failover.ScheduledAt.UTC().Format(time.RFC3339)).wake(v.untilScheduled())
		},
		steady: true,
	},
	{
		id:   "switchover.choose_candidate",
		doc:  "The leader names the most advanced standby that streams from it: the switchover was asked for without a candidate.",
		when: func(v *View) bool { return v.switchoverRequested() && v.Store.Cluster.Failover.Candidate == "" },
		then: func(v *View) Plan {
			best := bestStandby(v)
			return do("chose "+best+" for the switchover", NameCandidate{Candidate: best, Revision: v.Store.Cluster.Failover.ModRevision})
		},
	},
	{
		id: "remote.hand_over",
		doc: "The leader of a standby cluster gives up the leader key to the candidate of a switchover, and its server, which is a standby, runs on. " +
			"First it lets go of the remote cluster, where both use one replication slot.",
		when: func(v *View) bool { return v.switchoverRequested() && v.standby() },
		then: func(v *View) Plan {
			why := "switchover to " + v.Store.Cluster.Failover.Candidate
			if v.Local.Upstream != "" {
				return do(why, Follow{}).wake(shortRetry)
			}
			return do(why, ReleaseLeader{Why: why})
		},
	},
	{
		id: "switchover.hand_over",
		doc: "The leader shuts its server down cleanly, waits until the candidate has all of the WAL, and hands the leader key over in one transaction. " +
			"The candidate has offered its lease for the key, or is a Patroni, which cannot (hole 16).",
		when: func(v *View) bool { return v.switchoverRequested() && candidateReady(v) },
		then: handOver,
	},
	{
		id:     "switchover.wait_offer",
		doc:    "The leader leads on until the candidate of the switchover has offered its lease for the leader key.",
		when:   (*View).switchoverRequested,
		then:   func(v *View) Plan { return waits("waiting for the candidate to offer its lease", "the offer") },
		steady: true,
	},
	// This member leads a standby cluster, or a cluster that is to become one.
	{
		id: "remote.diverged",
		doc: "The leader of a standby cluster stops its standby and runs pg_rewind: its history has diverged from the remote cluster's, where a failover has lost commits. " +
			"Where pg_rewind cannot help, it copies the remote cluster anew. It does neither while no other member has data and runs, unless it is the only member.",
		when: func(v *View) bool { return v.followsRemote() && v.divergedFromRemote() && v.free() },
		then: rejoinRemote,
	},
	{
		id: "remote.follow",
		doc: "The leader of a standby cluster has its standby follow the remote cluster, by reload. " +
			"It lets go of whom it followed before, and compares its history with the remote cluster's first.",
		when: func(v *View) bool {
			r := v.Policy.Remote
			return v.followsRemote() && v.free() && !v.Self.Tags.NoStream && (v.Local.Upstream != r.Name || v.Local.UpstreamConnURL != r.ConnURL)
		},
		then: func(v *View) Plan {
			r := v.Policy.Remote
			p := do("the source is now "+orNone(r.Name), Follow{Upstream: r.Name, ConnURL: r.ConnURL}).wake(time.Second)
			p.Trouble = r.ConnURL != "" && streamOverdue(v)
			return p
		},
		steady: true,
	},
	{
		id: "remote.not_streaming",
		doc: "The leader of a standby cluster receives nothing from the remote cluster. It asks there again whether it can follow, " +
			"and makes its replication slot there, which is missing after a failover of the remote cluster.",
		when: func(v *View) bool {
			return v.followsRemote() && !v.Local.Streaming && v.Local.Upstream != ""
		},
		then: func(v *View) Plan {
			p := notStreaming(v)
			if p.Trouble && v.free() {
				p.Actions = []Action{Follow{Upstream: v.Local.Upstream, ConnURL: v.Local.UpstreamConnURL}}
			}
			return p
		},
		steady: true,
	},
	{
		id:   "remote.steady",
		doc:  "This member leads a standby cluster, and its standby follows the remote cluster, or its archive.",
		when: (*View).followsRemote,
		then: func(v *View) Plan {
			if v.Policy.Remote.ConnURL == "" {
				return do("this member leads the standby cluster, and gets its WAL from the archive")
			}
			return do("this member leads the standby cluster, and follows " + orNone(v.Local.Upstream))
		},
		steady: true,
	},
	{
		id:   "remote.not_demoted",
		doc:  "Paused: the leader stays the primary, although the configuration asks for a standby cluster.",
		when: func(v *View) bool { return v.Policy.StandbyCluster && v.leadsRunning() },
		then: func(v *View) Plan {
			return problem("paused: this server is a primary, and the configuration asks for a standby cluster", "the end of the pause")
		},
		steady: true,
	},
	{
		id:     "leader.steady",
		doc:    "This member leads, and its server runs as the primary.",
		when:   (*View).leads,
		then:   func(v *View) Plan { return do("this member is the leader") },
		steady: true,
	},

	// A synchronous standby has lost the leader and is frozen: it receives no WAL, so that it can vote for a new
	// leader. A frozen member does nothing else until the freeze ends. The rules that end a freeze come first, followed
	// by the steps of a quorum failover.
	{
		id: "freeze.withdraw_replaced",
		doc: "This member withdraws its vote before it follows anybody: the leader that it voted against has been replaced by a Patroni, " +
			"which does not void old votes.",
		when: func(v *View) bool { return v.mayNotFollow() && v.Store.Cluster.Leader.ModRevision != v.against() },
		then: func(v *View) Plan {
			return do("the leader voted against has been replaced by "+v.Store.Cluster.Leader.Name, WithdrawVote{Revision: ownVoteRevision(v)}).wake(freezeWake)
		},
	},
	{
		id: "freeze.withdraw",
		doc: "This member withdraws its vote against the leader: the leader answers again, too few members voted, or this member has no vote any more. " +
			"Only when etcd has confirmed that may it follow the leader again (hole 1).",
		when: func(v *View) bool { return v.mayNotFollow() && thawReason(v) != "" && v.voteOutstanding() },
		then: func(v *View) Plan {
			return problem("withdrawing the vote: "+thawReason(v), "word from etcd that it is withdrawn",
				WithdrawVote{Revision: ownVoteRevision(v), LeaderRevision: v.against()}).wake(freezeWake)
		},
	},
	{
		id:   "freeze.thaw",
		doc:  "This member ends its freeze and follows the leader again: the takeover came to nothing, and no vote of this member is left.",
		when: func(v *View) bool { return v.mayNotFollow() && thawReason(v) != "" },
		then: func(v *View) Plan {
			return do("no longer frozen: "+thawReason(v), Thaw{Why: thawReason(v)}).wake(freezeWake)
		},
	},
	{
		id:   "freeze.start",
		doc:  "A frozen member starts its server as a standby of nobody: it must not follow the leader that it is frozen against.",
		when: func(v *View) bool { return v.mayNotFollow() && v.down() && !remoteMayLack(v) },
		then: func(v *View) Plan {
			return startStandby(v, "frozen against the leader, and the server is down", StartStandby{})
		},
	},
	{
		id:   "freeze.wait_server",
		doc:  "A frozen member waits for its server, which is starting or stopping.",
		when: func(v *View) bool { return v.mayNotFollow() && !v.standby() },
		then: func(v *View) Plan {
			return do("frozen against the leader, and the server is not ready").wake(time.Second)
		},
	},
	{
		id: "freeze.restore_hangs",
		doc: "A standby that is to vote restarts without its archive: its restore_command does not end, and it reads no settings meanwhile, " +
			"so that it cannot stop receiving WAL.",
		when: func(v *View) bool {
			since := v.Local.RestoringSince
			return v.frozenVoter() && !v.Local.Freeze.Proven && since != 0 && v.Now-since > restoreTimeout
		},
		then: func(v *View) Plan {
			return problem("the restore_command does not end: the server is restarted without it, because this member must vote", "", StopServer{Hangs: true}).wake(freezeWake)
		},
	},
	{
		id: "freeze.prove",
		doc: "A standby that lost the leader stops receiving WAL, and makes sure of that before it votes. " +
			"Otherwise it could confirm a commit that its vote does not cover (hole 9).",
		when: func(v *View) bool { return v.frozenVoter() && !v.Local.Freeze.Proven },
		then: func(v *View) Plan {
			return waits("the standby stops receiving WAL", "the end of its walreceiver", freezeNow(v)).wake(freezeWake)
		},
	},
	{
		id:  "freeze.vote",
		doc: "A frozen standby publishes its vote, which says where its WAL ends.",
		when: func(v *View) bool {
			return v.frozenVoter() && !voteCast(v) && v.Local.Freeze.Timeline != 0 && v.Local.Freeze.LSN != 0
		},
		then: func(v *View) Plan {
			vote := ownVote(v)
			return do(fmt.Sprintf("the WAL here ends at %s on timeline %d", vote.LSN, vote.Timeline), CastVote{Vote: vote}).wake(freezeWake)
		},
	},
	{
		id:   "freeze.yield",
		doc:  "A frozen standby leaves the leader key to another for up to a second: the votes suffice, and that one holds more WAL or is preferred.",
		when: func(v *View) bool { return v.frozenVoter() && enoughVotes(v) && betterVoter(v) != "" },
		then: func(v *View) Plan {
			return waits("the takeover is left to "+betterVoter(v), "it stops answering").wake(freezeWake)
		},
	},
	{
		id: "freeze.acquire",
		doc: "A frozen standby takes the leader key: enough standbys have voted, and it holds at least as much WAL as each vote that is counted. " +
			"The transaction checks that leader, synchronous set and votes are still the same (hole 17).",
		when: func(v *View) bool { return v.frozenVoter() && cannotLead(v) == "" && winningVotes(v) != nil },
		then: func(v *View) Plan {
			votes := winningVotes(v)
			return do(fmt.Sprintf("the votes of %d frozen members suffice", len(votes)), quorumFailover(v, votes)).wake(freezeWake)
		},
	},
	{
		id:   "freeze.wait_votes",
		doc:  "A frozen standby waits: the votes do not reach the quorum yet, or this member must not lead.",
		when: func(v *View) bool { return v.frozenVoter() && v.Store.Cluster.Leader.Present },
		then: func(v *View) Plan {
			return problem(waitVotesReason(v), "more votes, an answer of the leader, or "+ago(freezeLimit)+" of waiting").wake(freezeWake)
		},
	},
	{
		id: "freeze.freeze",
		doc: "A synchronous standby freezes, which means that it stops receiving WAL and can vote for a new leader. " +
			"As many members as a takeover needs have lost the leader, or the leader key is gone for good. The freeze outlives a restart of agent and server (hole 2).",
		when: func(v *View) bool {
			return wantsFreeze(v) && (quorumLostLeader(v) || v.noLeader() && vacancyProven(v) && len(v.Store.Cluster.Sync.QuorumConfig.Sets) > 0)
		},
		then: func(v *View) Plan {
			return problem("the leader "+v.Store.Cluster.LeaderEpoch.Holder+" is lost", "", freezeNow(v)).wake(freezeWake)
		},
	},
	{
		id:  "freeze.probe",
		doc: "A synchronous standby asks the other members, again and again, whether they have lost the leader, too. The leader does not answer this one any more (hole 19).",
		when: func(v *View) bool {
			// Waiting for the responses must not delay an operator's request.
			idle := len(v.Commands) == 0 && v.Store.Cluster.Failover.IsZero() && v.Store.Cluster.Leader.Present
			return wantsFreeze(v) && (idle || !lostProbeFresh(v) && !probing(v))
		},
		then:   probeLostLeader,
		steady: true,
	},

	// Another member is the leader: rules for the local server, its data and operator commands.
	{
		id:   "member.demote",
		doc:  "The agent stops its server at once: it is a primary, and another member holds the leader key.",
		when: func(v *View) bool { return v.otherLeads() && v.writable() },
		then: func(v *View) Plan {
			return problem("the server is a primary, and "+v.Store.Cluster.Leader.Name+" holds the leader key", "", Demote{Why: "another member leads"})
		},
	},
	{
		id: "member.unowned_leader_key",
		doc: "This member waits until the leader key expires, and neither renews nor takes it: the key bears its name, but this agent did not write it. " +
			"Another with the same name may have (hole 8).",
		when: func(v *View) bool { return v.otherLeads() && v.Store.Cluster.Leader.Name == v.Self.Name },
		then: func(v *View) Plan {
			return problem("the leader key bears this member's name, but this agent did not write it", "its expiry", startForReads(v)...)
		},
	},
	{
		id:   "member.data_unreadable",
		doc:  "The agent does nothing to its data directory, because it cannot read it.",
		when: func(v *View) bool { return v.otherLeads() && v.Local.Data == DataUnreadable },
		then: func(v *View) Plan {
			return problem("the data directory cannot be read: "+v.Local.DataDetail, "a readable directory")
		},
	},
	{
		id: "member.data_foreign",
		doc: "The agent neither fills nor empties its data directory on a guess: it holds files that are no PostgreSQL cluster, " +
			"or is empty beside old data.",
		when: func(v *View) bool { return v.otherLeads() && v.Local.Data == DataForeign },
		then: func(v *View) Plan {
			return problem("the data directory is not filled: "+v.Local.DataDetail, "an empty directory, or another data_dir")
		},
	},
	{
		id: "member.clone",
		doc: "This member copies the data of the leader or of a standby: its data directory is empty, or holds only its own unfinished copy. It does not while paused (row H-009), " +
			"nor if the leader is a pod of another StatefulSet: then two clusters have one scope.",
		when: func(v *View) bool {
			return v.otherLeads() && v.down() && (v.Local.Data == DataEmpty || v.Local.Data == DataPartial) && !v.Policy.Pause
		},
		then: clone,
	},
	{
		id:  "member.reinit_command",
		doc: "This member replaces its data by a fresh copy, because an operator asked for that.",
		when: func(v *View) bool {
			_, requested := v.command(CommandReinit)
			return v.otherLeads() && requested && (v.down() || v.knownStandby())
		},
		then: reinit,
	},

	// Another member is the leader, and the local server is down.
	{
		id: "member.pause_down",
		doc: "Paused: the agent does not start its server, which is down. The exceptions are a restart by hand (row H-176), and a leader that has just handed over: " +
			"a switchover ends with its start as a standby.",
		when: func(v *View) bool {
			_, restart := v.command(CommandRestart)
			return v.otherLeads() && v.down() && v.Policy.Pause && !restart && !handedOver(v)
		},
		then: func(v *View) Plan {
			return waits("paused: the server is down and stays so", "the end of the pause, or a restart by hand")
		},
	},
	{
		id: "remote.keep_data",
		doc: "A member of a standby cluster leaves its data as they are, which were a primary's: they are neither started as a standby nor overwritten " +
			"before the remote cluster is known to have all of them, or to be a standby that may still get them. The agent asks that one again and again.",
		when: func(v *View) bool {
			return remoteMayLack(v) && !v.bootstrap(BootstrapNever) && !v.bootstrap(BootstrapRunning)
		},
		then: keepForRemote,
	},
	{
		id: "member.start_bad_data",
		doc: "This member moves its data directory aside and makes a fresh copy: the server does not start because of what is in the directory, " +
			"not because of a port, a disk or a permission. Where pg_rewind helps, `member.down_diverged` runs it instead.",
		when: func(v *View) bool { return v.otherLeads() && v.down() && dataDoesNotStart(v) },
		then: func(v *View) Plan { return cloneOver(v, "the server does not start: "+v.Result(JobStart).Err) },
	},
	{
		id: "member.down_diverged",
		doc: "This member runs pg_rewind before it starts its server: its history has diverged from the leader's. It waits for the leader's first checkpoint, which pg_rewind needs. " +
			"Where pg_rewind cannot help, it moves the data directory aside and makes a fresh copy. It counts first what is lost.",
		when: func(v *View) bool { return v.otherLeads() && v.down() && mustRejoin(v) },
		then: rejoin,
	},
	{
		id:  "member.compare",
		doc: "The agent compares the history of its data with the leader's before it starts the server: the two may have diverged.",
		when: func(v *View) bool {
			return v.otherLeads() && v.down() && v.diverged() == DivergenceUnknown && v.Result(JobCompare).Failures < startAttempts
		},
		then: compareBeforeStart,
	},
	{
		id:   "member.start",
		doc:  "The agent starts its server as a standby, which can stream from the leader.",
		when: func(v *View) bool { return v.otherLeads() && v.down() },
		then: func(v *View) Plan {
			src, _ := v.source()
			return startStandby(v, "the server is down", StartStandby{Upstream: src.Name, ConnURL: src.ConnURL})
		},
	},

	// Another member is the leader, and the local server is running or starting.
	{
		id: "member.announce_restart",
		doc: "This standby says in its member key that it is leaving, before the restart that an operator asked for: commits may wait for it. " +
			"The restart waits until the primary has taken it out of the synchronous set, for two `loop_wait` at most (row H-137).",
		when: func(v *View) bool {
			c, requested := v.command(CommandRestart)
			return v.otherLeads() && v.standby() && requested && v.awaitsSyncRemoval(c.Asked)
		},
		then: func(v *View) Plan {
			c, _ := v.command(CommandRestart)
			return v.waitForSyncRemoval("an operator asked for a restart", c.Asked)
		},
	},
	{
		id:   "member.restart_command",
		doc:  "The agent restarts its standby, which runs or hangs, because an operator asked for that.",
		when: func(v *View) bool { return v.otherLeads() && v.restartRequested() && v.Local.Role == RoleStandby },
		then: restartForOperator,
	},
	{
		id:  "member.restart_for_settings",
		doc: "The agent restarts its standby, because PostgreSQL has paused the replay: the primary has a larger setting, which a standby takes over only at its start.",
		when: func(v *View) bool {
			return v.otherLeads() && v.standby() && v.Local.Outgrown != "" && !v.Policy.Pause && v.retryIn(JobRestart) == 0
		},
		then: func(v *View) Plan {
			return do("the replay is paused until a restart, as the primary has a larger "+v.Local.Outgrown, RestartServer{})
		},
	},
	{
		id: "member.copy_slots",
		doc: "The agent restarts its standby once, because it lacks a logical replication slot of the leader's that the configuration asks for: " +
			"PostgreSQL reads such a slot at its start only. The members take turns.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && v.Local.Streaming && slotsDue(v) },
		then: func(v *View) Plan { return do("logical replication slots are copied from the leader", RestartServer{}) },
	},
	{
		id: "member.restart_unready",
		doc: "The agent stops a standby that takes no connections yet, and starts it anew. Settings have changed that need a restart. " +
			"Or the standby has been starting for half a minute, and the member that it would get its WAL from is gone.",
		when: func(v *View) bool { return v.otherLeads() && mustRestartUnready(v) },
		then: stopUnready,
	},
	{
		id:  "member.wait_server",
		doc: "The agent waits for its server, which is starting or stopping.",
		when: func(v *View) bool {
			return v.otherLeads() && (v.Local.Server != ServerRunning || v.Local.Role == RoleUnknown)
		},
		then:   func(v *View) Plan { return waits("the server is not ready", "its start or its end").wake(time.Second) },
		steady: true,
	},

	// Another member is the leader, and the local server is a running standby.
	{
		id:   "member.diverged",
		doc:  "This member stops its standby and runs pg_rewind: its history has diverged from the leader's. The rest is as in `member.down_diverged`.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustRejoin(v) },
		then: rejoin,
	},
	{
		id: "member.unfollow",
		doc: "This standby follows nobody until the new leader's address is known. It followed a former leader, " +
			"which could still send it WAL that the new one lacks (hole 23).",
		when: func(v *View) bool {
			_, known := v.source()
			return v.otherLeads() && v.standby() && !known && LetsGoFirst(*v, "")
		},
		then: func(v *View) Plan {
			return waits(v.Local.Upstream+" does not lead any more", "the address of "+v.Store.Cluster.Leader.Name, Follow{})
		},
		steady: true,
	},
	{
		id: "member.follow",
		doc: "This standby follows another server than it should, and changes that by a reload. It stops receiving from a former leader at once, even before it has asked the new one: " +
			"the history of a former primary may have diverged (hole 23).",
		when: func(v *View) bool {
			src, known := v.source()
			return v.otherLeads() && v.standby() && known && !v.Self.Tags.NoStream && (v.Local.Upstream != src.Name || v.Local.UpstreamConnURL != src.ConnURL)
		},
		then: func(v *View) Plan {
			src, _ := v.source()
			return do("the source is now "+src.Name, Follow{Upstream: src.Name, ConnURL: src.ConnURL})
		},
		steady: true,
	},
	{
		id:   "member.compare_running",
		doc:  "The agent compares its standby's history with the leader's, because the standby has not streamed for a while. It does so again and again while there is no stream.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustCompare(v) },
		then: func(v *View) Plan {
			return problem("the standby does not stream", "", CompareHistory{Leader: v.Store.Cluster.Leader.Name})
		},
	},
	{
		id:   "member.offer",
		doc:  "This standby offers its lease, so that the leader can hand the leader key over to it: a switchover names it, and it may lead.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustOffer(v) },
		then: func(v *View) Plan {
			return do("a switchover names this member", OfferLease{For: v.Store.Cluster.Leader.ModRevision})
		},
		steady: true,
	},
	{
		id:  "member.withdraw_offer",
		doc: "This standby withdraws the offer of its lease: no switchover names it any more.",
		when: func(v *View) bool {
			_, offered := v.Store.Cluster.Offer(v.Self.Name)
			return v.otherLeads() && v.standby() && offered && v.Store.Cluster.Failover.Candidate != v.Self.Name
		},
		then: func(v *View) Plan {
			o, _ := v.Store.Cluster.Offer(v.Self.Name)
			return do("no switchover names this member any more", WithdrawOffer{Revision: o.ModRevision})
		},
		steady: true,
	},
	{
		id:  "member.not_streaming",
		doc: "This standby does not stream, and its history is not the reason.",
		when: func(v *View) bool {
			return v.otherLeads() && v.standby() && !v.Local.Streaming && !v.Self.Tags.NoStream
		},
		then:   notStreaming,
		steady: true,
	},
	{
		id:     "member.steady",
		doc:    "Another member leads, and this standby follows it.",
		when:   func(v *View) bool { return v.otherLeads() && v.standby() },
		then:   func(v *View) Plan { return do("following " + orNone(v.Local.Upstream)) },
		steady: true,
	},

	// There is no leader, and the cluster is not initialized in etcd.
	{
		id:  "bootstrap.adopt_existing",
		doc: "This member makes the cluster from its data directory, which was a primary's: etcd knows of no cluster.",
		when: func(v *View) bool {
			return v.bootstrap(BootstrapNever) && wasPrimary(v) && possibleLaterLeader(v) == "" && !v.Policy.StandbyCluster
		},
		then: func(v *View) Plan {
			return do("the cluster is made from the existing data directory", WriteInitialize{})
		},
	},
	{
		id:   "bootstrap.probe_remote",
		doc:  "This member asks the remote cluster whether it has all of the data here: etcd knows of no cluster, and the configuration asks for a standby cluster.",
		when: func(v *View) bool { return mayJoinRemote(v) && !remoteCheckFresh(v) && v.retryIn(JobCompare) == 0 },
		then: func(v *View) Plan {
			return do("the data here may be a copy of the remote cluster", CompareHistory{Leader: RemoteCluster})
		},
	},
	{
		id:   "bootstrap.join_remote",
		doc:  "This member makes a standby cluster from its data directory, without a copy: the remote cluster has all of it.",
		when: remoteHasAllWAL,
		then: func(v *View) Plan {
			return do("the remote cluster has all of the data here", WriteInitialize{})
		},
	},
	{
		id: "bootstrap.wait_members",
		doc: "This member waits for another, which may have led after it: one that it knew is not back yet, or one has data of a later timeline. " +
			"etcd knows of no cluster, and the data directory here was a primary's.",
		when: func(v *View) bool {
			return v.bootstrap(BootstrapNever) && wasPrimary(v) && possibleLaterLeader(v) != "" && !v.Policy.StandbyCluster
		},
		then: func(v *View) Plan {
			return problem("etcd knows of no cluster, and "+possibleLaterLeader(v)+" may have led after this member",
				"its start; if it is gone for good: pghactl failover --candidate "+v.Self.Name)
		},
	},
	{
		id: "bootstrap.only_standby",
		doc: "This member waits for the agent of the primary: etcd knows of no cluster, and the data directory here is a standby's, " +
			"or its system identifier cannot be read. Where the configuration asks for a standby cluster it waits for a person, if the remote cluster " +
			"is not known to have all of the data: nobody is made writable there.",
		when: func(v *View) bool { return v.bootstrap(BootstrapNever) && v.Local.Data == DataCluster },
		then: waitForPrimary,
	},
	{
		id:   "bootstrap.claim",
		doc:  "This member asks for the right to make the cluster: nobody ever made it, the data directory is empty, and the configuration says how.",
		when: func(v *View) bool { return v.bootstrap(BootstrapNever) && mayBootstrap(v) },
		then: func(v *View) Plan { return claimBootstrap(v, "the cluster does not exist yet", ClaimBootstrap{}) },
	},
	{
		id:   "bootstrap.wait_claim",
		doc:  "This member waits for another to make the cluster, which it may not do itself.",
		when: func(v *View) bool { return v.bootstrap(BootstrapNever) },
		then: waitForClaim,
	},
	{
		id: "bootstrap.run",
		doc: "This member makes the cluster: initdb, start, roles, publish; or, if it is to be a standby cluster, a copy of the remote one or of its backup. " +
			"It never does that in a directory that holds something else.",
		when: func(v *View) bool {
			return v.bootstrap(BootstrapRunning) && v.Store.Cluster.Initialize.Runner == v.Self.Name && v.Lease != 0 && fillable(v) && hasOrigin(v) && v.down()
		},
		then: func(v *View) Plan { return do("this member makes the cluster", Bootstrap{From: origin(v)}) },
	},
	{
		id:  "bootstrap.reclaim",
		doc: "This member asks for the right to make the cluster afresh: the member that was making it has died.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			return v.bootstrap(BootstrapRunning) && in.Runner == "" && in.RunnerEver && mayBootstrap(v)
		},
		then: func(v *View) Plan {
			return claimBootstrap(v, "the member that was making the cluster is gone", ClaimBootstrap{Reclaim: true})
		},
	},
	{
		id:   "bootstrap.wait",
		doc:  "This member waits for another, which is making the cluster.",
		when: func(v *View) bool { return v.bootstrap(BootstrapRunning) },
		then: waitForBootstrap,
	},

	// There is no leader: rules for the local server.
	{
		id:  "vacant.retake",
		doc: "A running primary takes the leader key: nobody leads, and the last leader is known to be silent. This happens when pgha takes over a running cluster from another manager.",
		when: func(v *View) bool {
			return v.noLeader() && v.primary() && retakeRefusal(v) == "" && vacancyProven(v)
		},
		then: func(v *View) Plan { return do("this server is a primary, and nobody leads", acquire(v)) },
	},
	{
		id: "vacant.retake_soon",
		doc: "The agent leaves its primary running for up to a second, until it has what it needs to take the leader key. " +
			"Nobody leads, and this very server led last: its agent was away during a pause.",
		when: func(v *View) bool { return v.noLeader() && retakesSoon(v) },
		then: func(v *View) Plan {
			return waits("this server is a primary and led last", "a lease, and the own position").wake(shortRetry)
		},
	},
	{
		id:   "vacant.demote",
		doc:  "The agent stops its server at once: it is a primary without the leader key, and another member may lead, or may soon.",
		when: func(v *View) bool { return v.noLeader() && v.writable() },
		then: func(v *View) Plan {
			return problem("this server is a primary without the leader key", "", Demote{Why: "primary without the leader key"})
		},
	},
	{
		id: "vacant.restore",
		doc: "This member makes its data from a backup: its directory is empty, nobody leads, and a method of `create_replica_methods` needs no leader (`no_leader`). " +
			"In a standby cluster of which no member that runs and may lead has data it copies the remote cluster. It leads only if it has enough, as any other standby. " +
			"A new cluster that this member has made and published is not replaced.",
		when: func(v *View) bool {
			return v.noLeader() && (v.Policy.MayRestore || lostByAll(v)) && !v.Policy.Pause && v.Store.Cluster.Initialize.State == BootstrapDone &&
				v.down() && (v.Local.Data == DataEmpty || v.Local.Data == DataPartial && !bootstrappedHere(v))
		},
		then: func(v *View) Plan {
			if v.retryIn(JobClone) > 0 {
				return waitFor(v, JobClone, "the copy from a backup")
			}
			return do("nobody leads, and a copy can be made all the same", Clone{Partial: v.Local.Data == DataPartial})
		},
	},
	{
		id: "vacant.no_data",
		doc: "This member waits for a leader to copy from: nobody leads, and it has no usable data. If no member that runs has any, " +
			"it says how to begin anew.",
		when: func(v *View) bool { return v.noLeader() && v.Local.Data != DataCluster },
		then: waitForData,
	},
	{
		id:   "vacant.start",
		doc:  "The agent starts its server as a standby, although nobody leads. It can then serve reads and take part in the election.",
		when: func(v *View) bool { return v.noLeader() && v.down() },
		then: func(v *View) Plan {
			return startStandby(v, "nobody leads, and the server is down", StartStandby{})
		},
	},
	{
		id:   "vacant.restart_unready",
		doc:  "The agent stops a standby that takes no connections yet, and starts it anew: settings have changed that need a restart. Nobody leads.",
		when: func(v *View) bool { return v.noLeader() && mustRestartUnready(v) },
		then: stopUnready,
	},
	{
		id:     "vacant.wait_server",
		doc:    "The agent waits for its server, which is starting or stopping. Nobody leads.",
		when:   func(v *View) bool { return v.noLeader() && !v.standby() },
		then:   func(v *View) Plan { return do("nobody leads, and the server is not ready").wake(time.Second) },
		steady: true,
	},

	// There is no leader, and the local server is a running standby: the leader race.
	{
		id:   "race.not_eligible",
		doc:  "This member does not take the leader key, because it must not lead. Nobody leads.",
		when: func(v *View) bool { return v.noLeader() && ineligible(v) != "" },
		then: func(v *View) Plan {
			why, change := "nobody leads, and this member must not: "+ineligible(v), "another member, or a failover by hand that names this one"
			if v.Self.Tags.NoFailover {
				return waits(why, change).wake(time.Second) // configured deliberately, so not a problem
			}
			return problem(why, change).wake(time.Second)
		},
		steady: true,
	},
	{
		id: "race.wait_resumed",
		doc: "This member leaves the leader key to the member that led last, for one `ttl` at most: the key expired during a pause that has just ended, " +
			"and that member's server may still run. An operator who asks for another leader ends the wait.",
		when: func(v *View) bool { return v.noLeader() && holderAwaited(v) },
		then: func(v *View) Plan {
			left := v.Store.ResumedAt + v.Policy.TTL - v.Now
			return waits("the pause has just ended: "+lastHolder(v)+", which led last, may take the leader key again", ago(left)+" of waiting").wake(min(raceRetry, left))
		},
	},
	{
		id: "race.leave_to_candidate",
		doc: "This member leaves the leader key to the candidate that an operator named, which answers and may lead. " +
			"It waits for as long as it may take to know that the last leader is silent, and ten seconds more.",
		when: func(v *View) bool { return v.noLeader() && candidateAwaited(v) },
		then: func(v *View) Plan {
			return waits("the leader key is left to the named candidate "+v.Store.Cluster.Failover.Candidate, "it stops answering", probeUnlessFresh(v)...).wake(raceRetry)
		},
	},
	{
		id: "race.wait_lease",
		doc: "This member waits until the last leader is known to be silent: the leader key is gone, but its holder may write until the lease ends. " +
			"The agent asks etcd about the lease, and a Patroni whether its server is a standby. If neither tells, it waits for the `ttl` and a margin (hole 5).",
		when: func(v *View) bool { return v.noLeader() && !vacancyProven(v) },
		then: waitForLease,
	},
	{
		id:   "race.probe",
		doc:  "This member asks the others how much WAL they have, before it takes the leader key. It waits a few hundred milliseconds at most for their answers.",
		when: func(v *View) bool { return v.noLeader() && !probesUsable(v) },
		then: func(v *View) Plan {
			return do("asking the other members how much WAL they have", probeUnlessFresh(v)...).wake(raceRetry)
		},
	},
	{
		id: "race.wait_votes",
		doc: "This member does not take the leader key of a synchronous cluster, because it may lack an acknowledged commit. " +
			"It waits for the votes of the synchronous standbys, or for the member that led last.",
		when: func(v *View) bool { return v.noLeader() && expiryRefusal(v) != "" },
		then: func(v *View) Plan {
			return problem(expiryRefusal(v), "more members, the return of "+v.Store.Cluster.Sync.Leader+", or a failover by hand", probeAgain(v)...).wake(raceRetry)
		},
		steady: true,
	},
	{
		id: "race.cancel_switchover",
		doc: "This member clears the request for a switchover, so that the Patroni that gave up the leader key for it may lead again: " +
			"no other member that answered has all of its WAL.",
		when: func(v *View) bool { return v.noLeader() && betterCandidate(v) != "" && outrunByPatroni(v) },
		then: func(v *View) Plan {
			f := v.Store.Cluster.Failover
			why := "no member has all that " + f.Leader + " has"
			return problem("switchover given up: "+why, f.Leader+", which may lead again", ClearFailover{Revision: f.ModRevision, Why: why}).wake(raceRetry)
		},
	},
	{
		id:   "race.yield",
		doc:  "This member leaves the leader key to another that answered and is the better leader.",
		when: func(v *View) bool { return v.noLeader() && betterCandidate(v) != "" },
		then: func(v *View) Plan {
			return waits("the leader key is left to a better member: "+betterCandidate(v), "it stops answering", probeAgain(v)...).wake(raceRetry)
		},
	},
	{
		id: "race.wait_better",
		doc: "This member waits for a better leader that may be ready soon. Another member has more WAL, and its server is starting: it waits for one `ttl` at most. " +
			"Another member has more WAL, and does not reach etcd yet: five seconds at most. One with a higher `failover_priority` has not answered yet: a second. " +
			"It does not wait for a member whose agent is silent. There is one exception: " +
			"this agent has just started, and the silent member shut down as the leader with more WAL than this one has.",
		when: func(v *View) bool { why, _ := awaitedCandidate(v); return v.noLeader() && why != "" },
		then: func(v *View) Plan {
			why, left := awaitedCandidate(v)
			return waits("waiting: "+why, "its return, its silence, or "+ago(left)+" of waiting", probeAgain(v)...).wake(min(raceRetry, left))
		},
	},
	{
		id:   "race.acquire",
		doc:  "This member takes the leader key: the last leader is known to be silent, and no member that answered has more WAL.",
		when: (*View).noLeader,
		then: func(v *View) Plan {
			return do("nobody leads, and no member that answered has more WAL", acquire(v)).wake(raceRetry)
		},
	},
}

// reconcileRules are all evaluated for a steady plan. Each rule that applies adds its action.
//
//nolint:gochecknoglobals // a constant in all but name
var reconcileRules = []reconcileRule{
	// The configuration and the cluster's keys in etcd.
	{
		id:  "reconcile.config",
		doc: "The agent writes the dynamic configuration to the server's files and reloads, because it has changed. It does so while the server starts or hangs, too: a setting may be the cause.",
		when: func(v *View) bool {
			return v.Store.Cluster.ConfigRev != 0 && v.Store.Cluster.ConfigRev != v.Local.ConfigRev && v.reloadable()
		},
		then: func(v *View) Action { return ApplyConfig{} },
	},
	{
		id:  "reconcile.initialize",
		doc: "The leader writes the system identifier to the `initialize` key, because it is missing there (row D-49).",
		when: func(v *View) bool {
			return v.leadsReady() && v.Store.Cluster.Initialize.State != BootstrapDone && v.Local.SystemID != ""
		},
		then: func(v *View) Action { return WriteInitialize{} },
	},
	{
		id:   "reconcile.restore_config",
		doc:  "The leader writes back the dynamic configuration that it remembers: the one in etcd is gone, or is older because etcd went back in time (row H-013).",
		when: func(v *View) bool { return v.leadsReady() && (v.Store.Cluster.ConfigRev == 0 || v.Store.OldConfig) },
		then: func(v *View) Action { return RestoreConfig{} },
	},
	{
		id:   "reconcile.failover_done",
		doc:  "The leader clears the request that made it the leader.",
		when: func(v *View) bool { return v.leadsReady() && v.requestDone() },
		then: func(v *View) Action {
			return ClearFailover{Revision: v.Store.Cluster.Failover.ModRevision, Why: "done"}
		},
	},

	// State that the leader publishes or retains for other members.
	{
		id: "reconcile.slots",
		doc: "The agent makes, advances and drops replication slots on its server. There is one for each member that streams from here, and for each that the configuration asks for. " +
			"A member that may lead also keeps one for every other member, and for one that left until `member_slots_ttl` is over. So it still has the WAL that they need when it becomes the leader (row H-108).",
		when: slotsNeedChange,
		then: func(v *View) Action { return SetSlots{v.SlotChanges()} },
	},
	{
		id:   "reconcile.logical_slots",
		doc:  "The leader makes a logical replication slot that the configuration asks for. PostgreSQL waits for the end of all running transactions before it has one.",
		when: func(v *View) bool { return len(logicalMissing(v)) > 0 },
		then: func(v *View) Action { return AddLogicalSlots{logicalMissing(v)} },
	},
	{
		id:  "reconcile.status",
		doc: "The leader publishes the LSN that it has reached, and how far the users of its replication slots are, at most once in each `loop_wait`. A slot that has come or gone is published at once.",
		when: func(v *View) bool {
			return v.leadsReady() && v.Local.LSN != 0 && (v.Local.LSN != v.Store.Cluster.Status.Optime || v.Local.SlotsMoved) &&
				(v.Store.StatusAt == 0 || v.Now-v.Store.StatusAt >= v.Policy.LoopWait)
		},
		then: func(v *View) Action { return WriteStatus{Optime: v.Local.LSN} },
	},
	{
		id:   "reconcile.history",
		doc:  "The leader publishes the timeline history, because what is published does not end where its own timeline began (row D-71).",
		when: func(v *View) bool { return v.leadsRunning() && historyStale(v) },
		then: func(v *View) Action { return WriteHistory{} },
	},
	{
		id:   "reconcile.checkpoint",
		doc:  "The leader runs a checkpoint after its promotion, or after that of the remote cluster: `pg_control` still shows the old timeline, and pg_rewind goes by that (row H-084).",
		when: func(v *View) bool { return v.leadsReady() && v.Local.PromotedCheckpoint == No },
		then: func(v *View) Action { return CheckpointNow{} },
	},
	{
		id: "reconcile.failsafe",
		doc: "The leader publishes whom it must ask in `failsafe_mode`, because the members have changed, or removes that list (row D-72). " +
			"The list stays while the leader leads by the members' promises, or asks for them.",
		when: func(v *View) bool { return v.leadsReady() && failsafeStale(v) && !v.reliesOnPromises() },
		then: func(v *View) Action { return WriteFailsafe{Members: failsafeWanted(v)} },
	},
	{
		id:  "reconcile.old_vote",
		doc: "This member withdraws a vote that it cast against an earlier leader.",
		when: func(v *View) bool {
			vote, ok := v.Store.Cluster.Vote(v.Self.Name)
			return ok && vote.Standing() && vote.LeaderRevision < v.Store.Cluster.LeaderEpoch.ModRevision &&
				(v.Store.Cluster.Leader.Present || !v.Local.Freeze.Recorded) // if it is frozen, it may have voted again
		},
		then: func(v *View) Action { return WithdrawVote{Revision: ownVoteRevision(v)} },
	},

	// Synchronous replication. The leader takes one step at a time (sync.go), so at most one of these applies.
	{
		id: "sync.activate",
		doc: "The leader publishes that nobody else may lead, until a set of standbys is known to hold every commit. The synchronous mode was switched on, " +
			"or the `sync` key is another leader's, or has a form that cannot be changed step by step.",
		step: syncActivate,
	},
	{
		id: "sync.announce",
		doc: "The leader publishes a new set of synchronous standbys beside the old one, and a new leader needs the quorum of both. " +
			"A standby came or went, or the configuration changed (hole 3).",
		step: syncAnnounce,
	},
	{
		id: "sync.apply",
		doc: "The leader sets `synchronous_standby_names` to what the published set asks for, and makes sure that every process of the server goes by it. " +
			"In strict mode without a standby, commits wait (hole 13).",
		step: syncApply,
	},
	{
		id: "sync.confirm",
		doc: "The leader publishes the new set of synchronous standbys alone, in the form that a Patroni reads, too: " +
			"the new setting is in force, and enough of these standbys hold every commit acknowledged before.",
		step: syncConfirm,
	},
	{
		id:   "sync.loosen",
		doc:  "The leader publishes that nobody else may lead, before commits stop waiting: no standby is left for them to wait for, and the mode is not strict.",
		step: syncLoosen,
	},
	{
		id:   "sync.relax",
		doc:  "The leader lets commits wait for nobody: it is published that nobody else may lead, or the synchronous mode was switched off.",
		step: syncRelax,
	},
	{
		id: "sync.settle",
		doc: "The leader writes the `sync` key again without a change, before it changes what commits wait for. An earlier write of its own may still be on its way to etcd, " +
			"and this one makes it void.",
		step: syncSettle,
	},
	{
		id:   "sync.turn_off",
		doc:  "The leader removes the `sync` key, because the synchronous mode was switched off. Only then may commits stop waiting (row D-59).",
		step: syncTurnOff,
	},
	{
		id: "sync.prepare",
		doc: "A synchronous standby writes the `synchronous_standby_names` that it would need as the next leader, which has no effect on a standby. " +
			"So there is no moment after its promotion in which commits wait for nobody.",
		when: mustPrepare,
		then: func(v *View) Action { return SetSync{Setting: settingOnceLeader(v)} },
	},
}
