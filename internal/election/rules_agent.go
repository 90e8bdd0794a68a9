package election

import (
	"cmp"
	"time"
)

// preconditionRules wait for facts and jobs, and stop with the agent.
var preconditionRules = []rule{
	// Facts that must be known before any action.
	{
		id: "store.unread",
		doc: "The agent has not read the consensus store since it started, so it takes no action. The fencer " +
			"continues to monitor a running server.",
		when: func(v *View) bool { return !v.Store.Seen && !v.Stopping },
		then: func(v *View) Plan {
			return problem("the consensus store has not responded since the agent started",
				"a response from the consensus store")
		},
	},
	{
		id:  "local.unobserved",
		doc: "The agent has not inspected the data directory and PostgreSQL yet, so it takes no action.",
		when: func(v *View) bool {
			return !v.LeaderLease.Held() && (v.Local.Data == DataUnknown || v.Local.Server == ServerUnknown)
		},
		then: func(v *View) Plan { return do("the state of PostgreSQL is not known yet").wake(time.Second) },
	},
	{
		id: "system.mismatch",
		doc: "The data directory belongs to a different cluster than the one in the consensus store. The agent never " +
			"modifies it, and this member never becomes the leader.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			otherSystem := in.State == BootstrapDone && v.Local.SystemID != "" && v.Local.SystemID != in.SystemID
			idle := v.Job.Kind == JobNone && !v.Stopping
			explainedByUpgrade := v.upgrading() || v.DataOutdated()
			return otherSystem && idle && !explainedByUpgrade
		},
		then: refuseSystem,
	},

	// The leader's server is stalled. This precedes jobs, which the same cause may block.
	{
		id: "leader.resign",
		doc: "Commits are waiting or sessions cannot be opened, and nothing on their path has advanced for " +
			"`pgha.stall_timeout`, or for three fifths of it if the server of a synchronous cluster is idle and its " +
			"disks work. An eligible standby has confirmed that its disk works, or an operator's failover " +
			"waits for a blocked job. The leader stops renewing its lease, kills PostgreSQL and releases the leader key.",
		when: mustResign,
		then: resign,
	},

	// The leader cannot reach etcd. This precedes everything that needs the leader key, including jobs.
	{
		id: "leader.failsafe",
		doc: "`failsafe_mode` is on, and the consensus store has been unresponsive for longer than a lease renewal " +
			"may take. The leader requests a promise not to acquire the leader key from every other member. If all of " +
			"them promise, it remains the leader for another `ttl`. A refusal or a missing response extends nothing " +
			"(hazard 15).",
		when: (*View).failsafeDue,
		then: requestPromises,
	},

	// A job is running.
	{
		id: "job.lease_lost",
		doc: "The leader lease is about to expire, or another member has acquired the leader key. The agent " +
			"cancels a job that could make the server writable.",
		when: func(v *View) bool { return v.Job.Writable && v.jobRuns() && !v.leads() },
		then: func(v *View) Plan {
			return problem(
				"the "+string(v.Job.Kind)+" job is canceled because the leader lease is lost or about to expire", "",
				CancelJob{Why: "leader lease lost"},
			)
		},
	},
	{
		id:   "job.stop_requested",
		doc:  "The agent is shutting down. It first cancels a running clone, rewind, comparison or bootstrap.",
		when: func(v *View) bool { return v.Stopping && v.jobRuns() && cancelledByStop(v.Job.Kind) },
		then: func(v *View) Plan {
			return do("the agent is shutting down; canceling the "+string(v.Job.Kind)+" job",
				CancelJob{Why: "agent is shutting down"})
		},
	},
	{
		id: "job.source_changed",
		doc: "The leader has changed during a clone from the previous leader. The agent cancels the clone in order " +
			"to restart it.",
		when: cloneSourceReplaced,
		then: func(v *View) Plan {
			return do(v.Store.Cluster.Leader.Name+" is the new leader; canceling the clone from "+v.Job.Peer,
				CancelJob{Why: "source lost the leader key"})
		},
	},
	{
		id: "job.compare_obsolete",
		doc: "The agent cancels a timeline comparison with a member that is no longer the leader. The comparison " +
			"could block for a long time on an unreachable node, and this member may have to take over.",
		when: func(v *View) bool {
			c := &v.Store.Cluster
			leaderChanged := v.Job.For != 0 && c.Revision > v.Job.For && c.Leader.ModRevision != v.Job.For
			return v.Job.Kind == JobCompare && v.jobRuns() && leaderChanged
		},
		then: func(v *View) Plan {
			return do(v.Job.Peer+" is no longer the leader; canceling the timeline comparison",
				CancelJob{Why: "leader changed"})
		},
	},
	{
		id:   "job.restore_ended",
		doc:  "The restore that this member is performing was abandoned or replaced, so the agent cancels it.",
		when: (*View).restoreJobObsolete,
		then: func(v *View) Plan {
			return do("the restore has ended; canceling it", CancelJob{Why: "restore ended"})
		},
	},
	{
		id:   "job.upgrade_ended",
		doc:  "The upgrade was canceled or this member has lost the leader lease, so the agent cancels the conversion.",
		when: (*View).upgradeJobObsolete,
		then: func(v *View) Plan {
			return do("the upgrade can no longer be committed; canceling it", CancelJob{Why: "upgrade ended"})
		},
	},
	{
		id:   "job.running",
		doc:  "The agent waits for the running job to finish, for example a start, a promotion or a clone.",
		when: func(v *View) bool { return v.Job.Kind != JobNone },
		then: func(v *View) Plan {
			detail := cmp.Or(v.Job.Step, v.Job.Detail)
			if detail == "" {
				return do("the " + string(v.Job.Kind) + " job is running")
			}
			return do("the " + string(v.Job.Kind) + " job is running (" + detail + ")")
		},
	},

	// The agent is stopping, together with its server.
	{
		id: "stop.withdraw_vote",
		doc: "The agent is shutting down and withdraws its vote against the leader, provided that the consensus store " +
			"responds. A vote is valid only while the server receives no WAL, which cannot be ensured if the server " +
			"is later started without pgha.",
		when: func(v *View) bool {
			stoppedFollower := v.Stopping && v.down() && !v.LeaderLease.Held()
			boundByVote := v.voteOutstanding() && v.bound()
			return stoppedFollower && boundByVote && v.Fresh()
		},
		then: withdrawVoteToStop,
	},
	{
		id: "stop.release",
		doc: "The agent is shutting down and PostgreSQL has stopped. The agent releases the leader key so that the " +
			"successor need not wait for the lease to expire. It tries for three seconds.",
		when: func(v *View) bool {
			stoppedLeader := v.Stopping && v.down() && v.LeaderLease.Held()
			ownsKey := v.Now < v.LeaderLease.ExpiresAt() && !v.keyTaken()
			return stoppedLeader && ownsKey && v.Now < max(v.StopRequestedAt, v.Local.Since)+ReleaseTimeout
		},
		then: func(v *View) Plan {
			return do("the agent is shutting down; PostgreSQL has stopped", ReleaseLeader{Why: ReleaseAgentStopped})
		},
	},
	{
		id: "stop.leave_lease",
		doc: "The agent is shutting down without releasing the leader key, because it has already lost the key or " +
			"the consensus store is not responding. The key expires with its lease.",
		when: func(v *View) bool { return v.Stopping && v.down() && v.LeaderLease.Held() },
		then: func(v *View) Plan {
			return do("the agent is shutting down; PostgreSQL has stopped, and the leader key is already lost or "+
				"will expire", ForgetLeader{})
		},
	},
	{
		id:   "stop.done",
		doc:  "The agent is shutting down, PostgreSQL has stopped, and no work remains.",
		when: func(v *View) bool { return v.Stopping && v.down() },
		then: func(v *View) Plan { return do("the agent is shutting down; PostgreSQL has stopped") },
	},
	{
		id: "stop.announce",
		doc: "The agent is shutting down, and commits may be waiting for this standby. It first announces the " +
			"shutdown in its member key, then waits up to two `loop_wait` periods for the primary to remove it from " +
			"the synchronous set (row H-137).",
		when: func(v *View) bool { return v.Stopping && v.awaitsSyncRemoval(v.StopRequestedAt) },
		then: func(v *View) Plan { return v.waitForSyncRemoval("the agent is shutting down", v.StopRequestedAt) },
	},
	{
		id: "stop.server",
		doc: "The agent is shutting down and stops PostgreSQL cleanly. A leader releases the leader key as soon as " +
			"its server can no longer write and an eligible standby has all of its WAL, or otherwise when no server " +
			"process is left.",
		when: func(v *View) bool { return v.Stopping },
		then: func(v *View) Plan {
			if !v.LeaderLease.Held() {
				return do("the agent is shutting down; stopping PostgreSQL", StopServer{Fast: true})
			}
			return do("the agent is shutting down; stopping PostgreSQL",
				StopServer{Fast: true, ReleaseAfter: true})
		},
	},
}

// MayIsolate reports whether a start without clients is worthwhile. Its result matters only to a follower, and it may
// need one more WAL record to end. A failover needs the vote of an ordinary standby.
func MayIsolate(v *View) bool { return v.otherLeads() && !v.lost() && !v.Policy.Pause }

// shutdownRules apply to a server that will never accept connections without a restart.
var shutdownRules = []rule{
	// The server will never accept connections without a restart.
	{
		id: "server.end_isolation",
		doc: "PostgreSQL was started without clients to confirm a failure, and the leader is gone. The agent stops " +
			"it, so that an ordinary start lets it take part in the election.",
		when: func(v *View) bool { return v.Local.Isolated && !MayIsolate(v) && v.retryIn(JobStop) == 0 },
		then: func(v *View) Plan {
			return do("ending the start without clients: the leader is gone", StopServer{Fast: true})
		},
	},
	{
		id: "server.smart_shutdown",
		doc: "A smart shutdown, which a plain kill of the postmaster starts, refuses new connections and would wait " +
			"forever for the agent's own session. The agent changes it to a fast shutdown, except during a pause.",
		when: func(v *View) bool { return v.Local.ShuttingDown && !v.Policy.Pause && v.retryIn(JobStop) == 0 },
		then: func(v *View) Plan {
			return problem("completing a smart shutdown that was requested outside pgha", "", StopServer{Fast: true})
		},
	},
}
