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
		id: "store.unread",
		doc: "The agent has not read the consensus store since it started, so it takes no action. The fencer " +
			"continues to monitor a running server.",
		when: func(v *View) bool { return !v.Store.Seen && !v.Stopping },
		then: func(v *View) Plan {
			return problem("the consensus store has not responded since the agent started", "a response from the consensus store")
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
			return in.State == BootstrapDone && v.Local.SystemID != "" && v.Local.SystemID != in.SystemID &&
				v.Job.Kind == JobNone && !v.Stopping && !v.upgrading() && !v.DataOutdated()
		},
		then: refuseSystem,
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
			return problem("the "+string(v.Job.Kind)+" job is canceled because the leader lease is lost or about to expire", "", CancelJob{Why: "leader lease lost"})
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
			return do(v.Store.Cluster.Leader.Name+" is the new leader; canceling the clone from "+v.Job.Detail,
				CancelJob{Why: "source lost the leader key"})
		},
	},
	{
		id: "job.compare_obsolete",
		doc: "The agent cancels a timeline comparison with a member that is no longer the leader. The comparison " +
			"could block for a long time on an unreachable node, and this member may have to take over.",
		when: func(v *View) bool {
			c := &v.Store.Cluster
			return v.Job.Kind == JobCompare && v.jobRuns() && v.Job.For != 0 && c.Revision > v.Job.For &&
				c.Leader.ModRevision != v.Job.For
		},
		then: func(v *View) Plan {
			return do(v.Job.Detail+" is no longer the leader; canceling the timeline comparison",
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
			if v.Job.Detail == "" {
				return do("the " + string(v.Job.Kind) + " job is running")
			}
			return do("the " + string(v.Job.Kind) + " job is running (" + v.Job.Detail + ")")
		},
	},

	// The agent is stopping, together with its server.
	{
		id: "stop.withdraw_vote",
		doc: "The agent is shutting down and withdraws its vote against the leader, provided that the consensus store " +
			"responds. A vote is valid only while the server receives no WAL, which cannot be ensured if the server " +
			"is later started without pgha.",
		when: func(v *View) bool {
			return v.Stopping && v.down() && !v.LeaderLease.Held() && v.voteOutstanding() && v.bound() && v.Fresh()
		},
		then: withdrawVoteToStop,
	},
	{
		id: "stop.release",
		doc: "The agent is shutting down and PostgreSQL has stopped. The agent releases the leader key so that the " +
			"successor need not wait for the lease to expire. It tries for three seconds.",
		when: func(v *View) bool {
			return v.Stopping && v.down() && v.LeaderLease.Held() && v.Now < v.LeaderLease.ExpiresAt() && !v.keyTaken() &&
				v.Now < max(v.StopRequestedAt, v.Local.Since)+ReleaseTimeout
		},
		then: func(v *View) Plan {
			return do("the agent is shutting down; PostgreSQL has stopped", ReleaseLeader{Why: "agent stopped"})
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
			"its server can no longer write and the best standby has all of its WAL, or otherwise when no server " +
			"process is left.",
		when: func(v *View) bool { return v.Stopping },
		then: func(v *View) Plan {
			if !v.LeaderLease.Held() {
				return do("the agent is shutting down; stopping PostgreSQL", StopServer{Fast: true})
			}
			return do("the agent is shutting down; stopping PostgreSQL",
				StopServer{Fast: true, ReleaseAfter: true, Successor: successor(v)})
		},
	},

	// etcd was restored from an older backup.
	{
		id: "store.restore_leader_key",
		doc: "The data in the consensus store was rolled back, for example by a restore from an older backup, and " +
			"shows an earlier leader. The primary overwrites the old leader key with its own and restores the set of " +
			"synchronous standbys. This also happens while the cluster is paused (hazard 25).",
		when: func(v *View) bool { return v.outdated() && mayRestoreKey(v) },
		then: restoreLeaderKey,
	},
	{
		id: "store.wait_after_rollback",
		doc: "The data in the consensus store was rolled back and shows an earlier leader. This member does not " +
			"change its upstream, become the leader or bootstrap a new cluster until the last leader restores its key " +
			"or the old key expires (hazard 25).",
		when: func(v *View) bool {
			// A key that outlasts the old one may be a newer key, written before this agent first read the store.
			c := &v.Store.Cluster
			return v.outdated() && !v.LeaderLease.Held() && v.Now-v.Store.Rollback.At < staleKeyTTLs*v.Policy.TTL &&
				(c.Leader.Present && !v.writable() || c.Initialize.State != BootstrapDone)
		},
		then: waitAfterRollback,
	},

	// The leader lease is lost or in doubt. The rules after this group never apply to a member that held the key and no
	// longer holds it safely.
	{
		id: "lease.lost_in_pause",
		doc: "The cluster is paused, and the leader lease is about to expire or another member has acquired the " +
			"leader key. The agent drops its leader lease and leaves PostgreSQL running.",
		when: func(v *View) bool { return v.Policy.Pause && v.LeaderLease.Held() && !v.leads() },
		then: func(v *View) Plan {
			return problem("cluster is paused: the leader lease is lost or about to expire, and PostgreSQL is left as it is", "pghactl resume", ForgetLeader{})
		},
	},
	{
		id: "lease.lost_server_down",
		doc: "The leader lease is about to expire or another member has acquired the leader key, and PostgreSQL is " +
			"already down. The agent drops its leader lease.",
		when: func(v *View) bool { return v.LeaderLease.Held() && !v.leads() && v.down() },
		then: func(v *View) Plan { return do("the leader key is lost, and PostgreSQL is not running", ForgetLeader{}) },
	},
	{
		id: "lease.lost_as_standby",
		doc: "The leader lease of a standby cluster is about to expire, or another member has acquired the leader " +
			"key. The agent drops its leader lease, and PostgreSQL keeps running as a standby.",
		when: func(v *View) bool { return v.LeaderLease.Held() && !v.leads() && readOnlyStandby(v) },
		then: func(v *View) Plan {
			return problem("the leader lease is lost or about to expire; PostgreSQL keeps running as a read-only standby",
				"a response from the consensus store", ForgetLeader{})
		},
	},
	{
		id: "lease.taken",
		doc: "Another member has acquired the leader key, so the agent stops PostgreSQL immediately. Ownership is " +
			"determined by the revision of the key, not by the name in it (hazards 4 and 8).",
		when: (*View).keyTaken,
		then: func(v *View) Plan {
			return problem("demoting PostgreSQL: the leader key was acquired by "+cmp.Or(v.Store.Cluster.Leader.Name, v.Store.Cluster.LeaderEpoch.Holder), "", Demote{Why: "leader key taken"})
		},
	},
	{
		id: "lease.expiring",
		doc: "The leader lease was not renewed in time, and another member may take over when it expires. The " +
			"agent stops PostgreSQL immediately.",
		when: func(v *View) bool { return v.LeaderLease.Held() && v.Now >= v.LeaderLease.DemoteAt(v.Policy.Margin) },
		then: func(v *View) Plan {
			return problem("demoting PostgreSQL: the leader lease was last renewed in the consensus store "+
				ago(v.Now-v.LeaderLease.Sent)+" ago and is about to expire",
				"a response from the consensus store", Demote{Why: "lease margin reached"})
		},
	},
	{
		id: "lease.key_deleted",
		doc: "The leader key was deleted, and no other member may acquire it before the lease would have expired. " +
			"The leader recreates it.",
		when: func(v *View) bool { return v.keyVanished() && v.leads() },
		then: func(v *View) Plan {
			if v.Lease == 0 {
				return problem("the leader key and its lease were deleted from the consensus store", "a new lease").wake(shortRetry)
			}
			return problem("the leader key was deleted from the consensus store while its lease was valid; recreating it", "",
				AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)})
		},
	},
	{
		id: "lease.adopt",
		doc: "The leader key is attached to this member's lease, so this member becomes the leader. Either the " +
			"previous leader handed the key over, or this agent wrote it and the response was lost.",
		when: func(v *View) bool { return (!v.LeaderLease.Held() || v.keyMoved()) && v.keyOnOwnLease() },
		then: adoptKey,
	},
	{
		id: "store.key_without_lease",
		doc: "The leader key has no lease, so it was written manually, has no holder and would never expire. This " +
			"member deletes it, and a leader is elected as after any deletion. The key is left in place while the " +
			"cluster is paused.",
		when: func(v *View) bool { return v.unleasedKey() && !v.LeaderLease.Held() && !v.Policy.Pause },
		then: func(v *View) Plan {
			l := &v.Store.Cluster.Leader
			return problem("the leader key names "+l.Name+" but has no lease, so it was written manually; deleting it",
				"", DeleteUnleasedKey{Name: l.Name, Revision: l.ModRevision})
		},
	},
	{
		id: "member.take_over_patroni",
		doc: "This agent has replaced a Patroni that left its server running as the primary, as Patroni does when " +
			"it is stopped during a pause. The agent takes over that Patroni's leader key during the pause or just " +
			"after it.",
		when: leftByPatroni,
		then: adoptPatroniKey,
	},

	// A major upgrade. No later rule applies to data that is being converted, or that a commit has outdated.
	{
		id: "upgrade.commit",
		doc: "The leader has converted and verified its data. One transaction publishes the new system identifier, " +
			"removes all voters and releases the leader key. No member of the old version can lead afterwards.",
		when: mayCommitUpgrade,
		then: func(v *View) Plan { return do("the data is converted; committing the upgrade", CommitUpgrade{}) },
	},
	{
		id: "upgrade.fail",
		doc: "The conversion failed or was interrupted, or this member is no longer the leader. The agent marks the " +
			"upgrade as failed, which prevents its commit.",
		when: func(v *View) bool { return v.upgradeOpen() && v.down() },
		then: failUpgrade,
	},
	{
		id: "upgrade.end",
		doc: "The upgrade has ended. The agent fills the data directory with the converted data if the upgrade was " +
			"committed, and otherwise with the old data.",
		when: (*View).upgrading,
		then: endUpgrade,
	},
	{
		id:   "upgrade.stop_outdated",
		doc:  "The cluster was upgraded, so the agent stops its server of the old version.",
		when: func(v *View) bool { return v.DataOutdated() && (!v.down() || v.LeaderLease.Held()) },
		then: stopOutdated,
	},
	{
		id: "upgrade.rebuild",
		doc: "The local data is of the version before the last upgrade. Such members clone the leader one at a " +
			"time, in the order of their names.",
		when: (*View).DataOutdated,
		then: rebuildOutdated,
	},
	{
		id: "upgrade.begin",
		doc: "An operator requested a major upgrade. The leader shuts PostgreSQL down cleanly, waits until every " +
			"standby has all WAL, and converts its data.",
		when: mayBeginUpgrade,
		then: func(v *View) Plan {
			return do(fmt.Sprintf("upgrading to PostgreSQL %d", v.Store.Cluster.Upgrade.To), ConvertData{})
		},
	},

	// Point-in-time recovery. No later rule applies to restored data before it is accepted.
	{
		id:   "restore.promoted",
		doc:  "The restored server has been promoted, so the agent removes its restore record.",
		when: (*View).restorePromoted,
		then: func(v *View) Plan {
			return do("the restore is complete", EndRestore{})
		},
	},
	{
		id: "restore.fence",
		doc: "The restored server has left recovery, or this member holds the leader key, although the restore has " +
			"not been accepted. The agent stops PostgreSQL and releases the key.",
		when: func(v *View) bool { return v.outOfService() && (v.LeaderLease.Held() || v.writable()) },
		then: fenceRestored,
	},
	{
		id: "restore.refuse_command",
		doc: "The data directory belongs to a restore, so the agent refuses an operator's restart or reinitialization " +
			"instead of performing it later.",
		when: func(v *View) bool { return v.outOfService() && len(v.Commands) > 0 },
		then: func(v *View) Plan {
			const why = "this member is out of service for a restore; run pghactl restore abandon first"
			return do("command refused: "+why, RefuseCommand{Command: v.Commands[0].ID, Why: why}).wake(shortRetry)
		},
	},
	{
		id: "restore.failed",
		doc: "The restore was refused or has failed three times. The agent records the error and gives the restore " +
			"up.",
		when: func(v *View) bool { return restoreFailure(v) != "" },
		then: failRestore,
	},
	{
		id: "restore.step_down",
		doc: "An operator accepted a restore and the restored member is ready to lead, or the only member is to be " +
			"restored in place. The leader shuts PostgreSQL down cleanly and releases the leader key.",
		when: stepsDownForRestore,
		then: func(v *View) Plan {
			return do("stopping PostgreSQL for point-in-time recovery",
				StopServer{Fast: true, ReleaseAfter: true, Successor: successor(v)})
		},
	},
	{
		id: "restore.begin",
		doc: "An operator requested a restore of this member. It begins once this standby streams from the leader " +
			"and has left the synchronous set, or once the only member has shut down cleanly.",
		when: mayBeginRestore,
		then: restoreToTarget,
	},
	{
		id:   "restore.paused_cluster",
		doc:  "The cluster is paused, so a restored member neither continues nor ends its restore.",
		when: func(v *View) bool { return v.outOfService() && v.Policy.Pause },
		then: func(v *View) Plan {
			return waits("cluster is paused: the restore does not continue", "pghactl resume")
		},
	},
	{
		id: "restore.end",
		doc: "The restore was abandoned or has failed. Once another member is the primary, this member stops " +
			"PostgreSQL, removes its restore record and rejoins as a standby.",
		when: func(v *View) bool { return v.outOfService() && !v.restoreCurrent() },
		then: endRestore,
	},
	{
		id: "restore.continue",
		doc: "The restore was interrupted, or the restored server has stopped. The agent continues from the last " +
			"completed step.",
		when: func(v *View) bool { return v.outOfService() && !v.Local.Restore.Paused },
		then: restoreToTarget,
	},
	{
		id:  "restore.publish",
		doc: "The restored server has paused at the recovery target, so the agent marks the restore as ready.",
		when: func(v *View) bool {
			r := &v.Store.Cluster.Restore
			return v.outOfService() && r.Active() && r.Phase != RestoreReady
		},
		then: publishRestored,
	},
	{
		id: "restore.accept",
		doc: "An operator accepted the restore, which discards the commits after its target. Once the last leader " +
			"cannot write, the restored member acquires the leader key. The same transaction removes all voters " +
			"and reserves a timeline above every archived one.",
		when: func(v *View) bool {
			return v.outOfService() && (v.Store.Cluster.AcceptPending() || v.restoreAccepted())
		},
		then: acceptRestore,
	},
	{
		id: "restore.ready",
		doc: "The restored server is paused at the recovery target and serves reads. The agent waits for an " +
			"operator's decision.",
		when: (*View).outOfService,
		then: func(v *View) Plan {
			return waits("PostgreSQL is paused at the recovery target", "pghactl restore accept, or pghactl restore abandon")
		},
	},
	{
		id: "restore.yield",
		doc: "An operator accepted a restore, so this member leaves the vacant leader key to the restored member " +
			"for up to five seconds.",
		when: restoredMemberAwaited,
		then: func(v *View) Plan {
			return waits("yielding the leader key to the restored member "+v.Store.Cluster.Restore.Member,
				ago(acceptTimeout)+" of waiting").wake(raceRetry)
		},
	},

	// The cluster is paused. These rules keep later rules from starting, stopping or promoting servers (rows H-174 to
	// H-181).
	{
		id: "pause.take_free_key",
		doc: "While the cluster is paused, a running primary acquires the vacant leader key. It does not if another " +
			"member has been the leader since, because that member's commits would be lost.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			return v.Policy.Pause && v.noLeader() && !v.LeaderLease.Held() && v.primary() &&
				in.State == BootstrapDone && in.SystemID == v.Local.SystemID &&
				vacancyProven(v) && retakeRefusal(v) == ""
		},
		then: func(v *View) Plan {
			return do("cluster is paused: the leader key is vacant, and this server is a primary", acquire(v))
		},
	},
	{
		id: "pause.release",
		doc: "The cluster is paused and the leader's server is down, so the leader releases the leader key. No " +
			"server is started or promoted.",
		when: func(v *View) bool {
			return v.Policy.Pause && v.LeaderLease.Held() && v.down() && v.Local.Data == DataCluster
		},
		then: func(v *View) Plan {
			return problem("cluster is paused: PostgreSQL is not running on the leader; releasing the leader key", "",
				ReleaseLeader{Why: "server down while paused"})
		},
	},
	{
		id: "pause.primary_without_key",
		doc: "The cluster is paused, so this primary keeps running without the leader key. The agent reports a " +
			"problem.",
		when: func(v *View) bool { return v.Policy.Pause && !v.LeaderLease.Held() && v.writable() },
		then: leavePrimaryWithoutKey,
	},
	{
		id: "pause.no_leader",
		doc: "The cluster is paused and has no leader. Only a candidate named by an operator may acquire the leader " +
			"key.",
		when: func(v *View) bool {
			return v.Policy.Pause && v.noLeader() && !v.LeaderLease.Held() &&
				v.Store.Cluster.Failover.Candidate != v.Self.Name
		},
		then: func(v *View) Plan {
			return problem("cluster is paused and has no leader", "pghactl resume, or a manual failover")
		},
		steady: true,
	},
	{
		id: "pause.leader_not_running",
		doc: "The cluster is paused, so the leader takes no action on its server, which is unresponsive, starting " +
			"or stopping. An operator can request a failover or a restart.",
		when: func(v *View) bool {
			return v.Policy.Pause && v.LeaderLease.Held() && v.Local.Server != ServerRunning && !v.operatorOverride()
		},
		then: func(v *View) Plan {
			return waits("cluster is paused: PostgreSQL on the leader is not accepting connections",
				"pghactl resume, or a manual failover or restart")
		},
		steady: true,
	},

	// This member is the leader, and its server is down or in the wrong state.
	{
		id:  "leader.unobserved",
		doc: "The leader's agent has just started and has not inspected PostgreSQL yet, so it waits.",
		when: func(v *View) bool {
			return v.leads() && (v.Local.Data == DataUnknown || v.Local.Server == ServerUnknown)
		},
		then: func(v *View) Plan { return do("the state of PostgreSQL is not known yet").wake(time.Second) },
	},
	{
		id: "leader.data_missing",
		doc: "The leader's data directory is missing or unreadable. The leader stops PostgreSQL and then releases " +
			"the leader key to a member that has the data.",
		when: func(v *View) bool { return v.leads() && v.Local.Data != DataCluster },
		then: func(v *View) Plan {
			if v.down() {
				return problem("releasing the leader key because the data directory is missing or unreadable: "+v.Local.DataDetail, "", ReleaseLeader{Why: "data directory missing"})
			}
			return problem("demoting PostgreSQL because its data directory is missing or unreadable: "+v.Local.DataDetail, "", Demote{Why: "data directory missing"})
		},
	},
	{
		id: "leader.fencer_lost",
		doc: "The leader waits for its unresponsive fencer. Until the fencer responds, `/primary` returns 503 and " +
			"the last armed deadline remains in effect.",
		when: func(v *View) bool { return v.leads() && !v.Fencer.Alive },
		then: func(v *View) Plan {
			return problem("the fencer process is not responding; /primary returns 503",
				"a restarted fencer that takes over PostgreSQL")
		},
	},
	{
		id: "leader.wait_backends",
		doc: "The postmaster has exited, but a backend could still acknowledge a commit. The leader waits until no " +
			"server process is left (hazard 7).",
		when: func(v *View) bool { return v.leads() && v.Local.Server == ServerDying },
		then: func(v *View) Plan {
			return waits("the postmaster has exited; terminating the remaining PostgreSQL processes",
				"exit of all PostgreSQL processes")
		},
	},
	{
		id:   "leader.start_failed",
		doc:  "PostgreSQL failed to start three times. The leader releases the leader key so that a standby takes over.",
		when: func(v *View) bool { return v.leads() && v.down() && startExhausted(v) },
		then: func(v *View) Plan {
			r := v.Result(JobStart)
			return problem(fmt.Sprintf("releasing the leader key because PostgreSQL failed to start %d times: %s",
				r.Failures, r.Err), "", ReleaseLeader{Why: "server failed to start"})
		},
	},
	{
		id: "remote.stay_primary",
		doc: "The leader cannot follow the remote cluster, or the remote cluster lacks some of its WAL. If " +
			"`standby_cluster` has no host, the cause is that WAL is not reaching the archive. The leader removes " +
			"`standby_cluster` from the configuration and remains the primary.",
		when: func(v *View) bool { return v.mustStepDown() && !v.steppedDown() && stepDownRefusal(v) != "" },
		then: func(v *View) Plan {
			why := stepDownRefusal(v)
			return problem("could not convert this cluster to a standby cluster: "+why, "", StayPrimary{Why: why})
		},
	},
	{
		id: "remote.step_down",
		doc: "`standby_cluster` is configured, so the leader stops its primary. Before the shutdown it checks that " +
			"it can follow the remote cluster, and afterwards that the remote cluster has all of its WAL. If " +
			"`standby_cluster` has no host, the archive must have all WAL.",
		when: func(v *View) bool { return v.mustStepDown() && !v.steppedDown() },
		then: func(v *View) Plan {
			return do("standby_cluster is configured; stopping the primary", StepDown{To: v.Policy.Remote})
		},
	},
	{
		id:   "remote.start",
		doc:  "The leader of a standby cluster starts PostgreSQL as a standby that streams from the remote cluster.",
		when: func(v *View) bool { return v.leadsStandbyCluster() && v.down() },
		then: func(v *View) Plan {
			r := v.Policy.Remote
			if !v.free() { // still frozen against the previous leader until the snapshot shows the new epoch
				r = Source{}
			}
			return startStandby(v, "PostgreSQL is not running", StartStandby{Upstream: r.Name, ConnURL: r.ConnURL})
		},
	},
	{
		id: "leader.reserve",
		doc: "This server was already promoted under the current leader key, and a second promotion could create a " +
			"timeline ID that another member also uses. The leader releases the key so that the next leader, " +
			"possibly this member, reserves a new timeline ID (hazard 10).",
		when: func(v *View) bool {
			return reservationUsed(v) && (v.toBePromoted() || v.leads() && mustStartAsStandby(v))
		},
		then: func(v *View) Plan {
			why := fmt.Sprintf("timeline %d, reserved for this leader, is already in use; a new election must reserve another", v.Store.Cluster.LeaderEpoch.NextTimeline)
			if v.down() {
				return problem(why, "", ReleaseLeader{Why: why})
			}
			return problem(why, "", stopAndRelease())
		},
	},
	{
		id: "leader.start_as_standby",
		doc: "The leader starts PostgreSQL as a standby and then promotes it. Either the server was a standby when " +
			"it stopped, or its `synchronous_standby_names` is weaker than the published set requires, so that a " +
			"primary would acknowledge commits too early.",
		when: func(v *View) bool { return v.leads() && mustStartAsStandby(v) },
		then: func(v *View) Plan {
			if !v.Local.Signal {
				return problem("synchronous_standby_names in the configuration files is weaker than the published "+
					"synchronous set requires; starting PostgreSQL as a standby first", "", StartStandby{})
			}
			return do("PostgreSQL stopped before it was promoted", StartStandby{})
		},
	},
	{
		id: "leader.abdicate",
		doc: "PostgreSQL keeps crashing or refuses new sessions, and a switchover is not possible: it has not succeeded " +
			"after ten crashes, or no standby is connected. Another member is eligible, so the leader stops PostgreSQL " +
			"and releases the leader key.",
		when: mustAbdicate,
		then: abdicate,
	},
	{
		id: "leader.crash_release",
		doc: "The leader's server is down, the cluster is synchronous, and enough standbys are running to elect a " +
			"new leader. The leader releases the leader key instead of restarting PostgreSQL, because the failover " +
			"loses no data and is faster than crash recovery.",
		when: func(v *View) bool { return v.leads() && v.down() && votersRun(v) },
		then: func(v *View) Plan {
			return problem("PostgreSQL is down on the leader; releasing the leader key so that a synchronous "+
				"standby takes over", "", ReleaseLeader{Why: "server down"})
		},
	},
	{
		id: "leader.crash_release_at_once",
		doc: "The leader's server is down, `primary_start_timeout` is 0, and another member is eligible. The leader " +
			"releases the leader key instead of restarting PostgreSQL.",
		when: func(v *View) bool {
			return v.leads() && v.down() && v.Policy.PrimaryStartTimeout == 0 && v.anotherCouldLead(false)
		},
		then: func(v *View) Plan {
			return problem("PostgreSQL is down on the leader and primary_start_timeout is 0; releasing the leader key",
				"", ReleaseLeader{Why: "server down"})
		},
	},
	{
		id:   "leader.restart_in_place",
		doc:  "The leader restarts PostgreSQL as the primary. This loses no data and keeps the timeline.",
		when: func(v *View) bool { return v.leads() && v.down() },
		then: func(v *View) Plan {
			return do("PostgreSQL is down on the leader; restarting it as the primary", StartPrimary{})
		},
	},

	// An operator requested another leader while this leader's server is unresponsive or in recovery. It cannot shut
	// down cleanly and wait for the candidate, as switchover.hand_over does. Without such a request the server is never
	// killed on suspicion.
	{
		id: "failover.refused",
		doc: "The leader's server is unresponsive or in recovery, and the candidate named by an operator cannot or " +
			"must not take over. The leader refuses the request, reports the reason and changes nothing.",
		when: func(v *View) bool { return v.leads() && v.failoverDue() && failoverRefusal(v) != "" },
		then: func(v *View) Plan {
			why := failoverRefusal(v)
			return problem("failover refused: "+why, "",
				ClearFailover{Revision: v.Store.Cluster.Failover.ModRevision, Why: why})
		},
	},
	{
		id: "failover.probe_candidate",
		doc: "The leader's server is unresponsive or in recovery. Before it steps down, the leader checks that the " +
			"candidate named by an operator can lead.",
		when: func(v *View) bool {
			return v.leads() && v.failoverDue() && (!candidateProbed(v) || candidateUnfit(v) != "")
		},
		then: probeCandidate,
	},
	{
		id: "failover.keep_commits",
		doc: "The leader's server is unresponsive or in recovery, and the cluster is synchronous. The leader " +
			"converts a manual failover into a switchover: the candidate is preferred, but becomes the leader only " +
			"if it has every acknowledged commit.",
		when: func(v *View) bool {
			return v.leads() && v.failoverDue() && v.Store.Cluster.Sync.Active() &&
				!v.Store.Cluster.Failover.IsSwitchover()
		},
		then: func(v *View) Plan {
			f := v.Store.Cluster.Failover
			return problem("converting the failover to a switchover: the synchronous standbys must confirm that "+f.Candidate+" has every acknowledged commit", "",
				SetCandidate{Leader: v.Self.Name, Candidate: f.Candidate, Revision: f.ModRevision})
		},
	},
	{
		id: "failover.stop_server",
		doc: "The leader's server is unresponsive or in recovery, and an operator requested a failover to an " +
			"eligible candidate. The leader stops PostgreSQL and releases the leader key. The shutdown is clean if " +
			"it completes promptly, and forced otherwise.",
		when: func(v *View) bool { return v.leads() && v.failoverDue() },
		then: func(v *View) Plan {
			return problem("stopping PostgreSQL: an operator requested a failover to "+v.Store.Cluster.Failover.Candidate+", and the local server "+unreadyState(v), "",
				StopServer{Fast: v.Local.Server == ServerUnresponsive, ReleaseAfter: true})
		},
	},

	// This member is the leader, and its server is starting, unresponsive or awaiting promotion.
	{
		id: "leader.start_timeout",
		doc: "PostgreSQL has been starting for longer than `primary_start_timeout`, and another member is " +
			"eligible. The leader stops PostgreSQL and releases the leader key.",
		when: func(v *View) bool { return v.leads() && startsTooLong(v) && v.anotherCouldLead(true) },
		then: func(v *View) Plan {
			return problem("primary_start_timeout exceeded, failing over: PostgreSQL has been starting for "+ago(v.Now-v.Local.Since), "", StopServer{ReleaseAfter: true})
		},
	},
	{
		id:   "leader.starting",
		doc:  "The leader keeps the leader key while PostgreSQL starts, including during crash recovery.",
		when: func(v *View) bool { return v.leads() && v.Local.Server == ServerStarting },
		then: func(v *View) Plan {
			return waits("PostgreSQL is starting", "the end of recovery, or primary_start_timeout")
		},
		steady: true,
	},
	{
		id: "remote.restart",
		doc: "The leader of a standby cluster restarts its standby. Either an operator requested it, or PostgreSQL " +
			"has paused WAL replay because the remote primary has a higher value for a parameter that requires a " +
			"restart.",
		when: func(v *View) bool {
			needsRestart := v.standby() && v.Local.InsufficientSettings != "" && !v.Policy.Pause &&
				v.retryIn(JobRestart) == 0
			return v.leadsStandbyCluster() && v.Local.Role == RoleStandby && (v.restartRequested() || needsRestart)
		},
		then: restartStandby,
	},
	{
		id: "remote.refuse_restart",
		doc: "The cluster is paused, and the leader's server is a primary although `standby_cluster` is " +
			"configured. The leader refuses a restart, because no server is started as a primary in a standby " +
			"cluster.",
		when: func(v *View) bool { return v.leadsStandbyCluster() && v.restartRequested() },
		then: func(v *View) Plan {
			c, _ := v.command(CommandRestart)
			why := "standby_cluster is configured, so PostgreSQL cannot be started as a primary"
			return problem("restart refused: "+why, "", RefuseCommand{Command: c.ID, Why: why})
		},
	},
	{
		id:   "leader.restart_command",
		doc:  "The leader restarts its running or unresponsive server at an operator's request.",
		when: func(v *View) bool { return v.leads() && v.restartRequested() && v.Local.Role == RolePrimary },
		then: restartForOperator,
	},
	{
		id: "leader.unresponsive",
		doc: "The leader's server is not responding. The leader keeps the leader key and reports a problem, because " +
			"an overloaded server behaves the same way and killing it could do more harm than good.",
		when: func(v *View) bool { return v.leads() && v.Local.Server == ServerUnresponsive },
		then: func(v *View) Plan {
			return problem("PostgreSQL on the leader has not responded for "+ago(v.Now-v.Local.Since),
				"a response from PostgreSQL, its exit, or a manual failover or restart")
		},
		steady: true,
	},
	{
		id: "leader.wait_snapshot",
		doc: "The new leader of a synchronous cluster delays promotion until it has read the synchronous set that " +
			"was written with the leader key. That set determines which standbys its commits must wait for.",
		when: func(v *View) bool {
			return v.toBePromoted() && v.snapshotOld() && (v.Policy.Sync.Mode != SyncOff || v.Store.Cluster.Sync.Active())
		},
		then: func(v *View) Plan {
			return do("waiting to read the new synchronous set from the consensus store before promoting").wake(shortRetry)
		},
	},
	{
		id: "leader.wait_config",
		doc: "The leader cannot read the configuration in the consensus store, which may define a standby cluster, so " +
			"it does not promote its standby.",
		when: func(v *View) bool { return v.toBePromoted() && v.Store.ConfigUnread },
		then: func(v *View) Plan {
			return problem("not promoting PostgreSQL: the configuration in the consensus store is unreadable and may define a standby cluster",
				"fixing the configuration with pghactl edit-config")
		},
	},
	{
		id: "leader.promote",
		doc: "This member holds the leader key and promotes its standby. After three failures, or one refusal (for " +
			"example by `pre_promote`), it stops PostgreSQL and releases the key so that another member can try. " +
			"The shutdown is immediate, because the server has not accepted writes yet.",
		when: (*View).toBePromoted,
		then: promote,
	},

	// This member is the leader, and its server is running but does not serve its clients.
	{
		id: "leader.restart_for_sessions",
		doc: "A fault of the leader's server prevents all new sessions. The leader restarts it, which loses no data. " +
			"If that does not help, it waits a minute before the next restart.",
		when: func(v *View) bool {
			return v.leads() && mustRestartForSessions(v) && !(v.switchoverRequested() && v.untilScheduled() <= 0)
		},
		then: func(v *View) Plan { return restartForSessions(v, RestartServer{}) },
	},
	{
		id: "leader.request_switchover",
		doc: "PostgreSQL crashed five times within ten minutes, or refuses new sessions for a reason that a restart " +
			"does not fix. The leader requests a switchover to the best standby. Crashes cause no switchover if an " +
			"earlier leader was in a crash loop too.",
		when: mustRequestSwitchover,
		then: func(v *View) Plan {
			to := successor(v)
			return problem("requesting a switchover to "+to+" because "+unfitToLead(v), "",
				SetCandidate{Leader: v.Self.Name, Candidate: to, Revision: v.Store.Cluster.Failover.ModRevision})
		},
		steady: true,
	},

	// This member is the leader, its server is running, and a switchover was requested.
	{
		id: "switchover.wait_cascading",
		doc: "The switchover candidate is a cascading standby. The leader continues normally for up to ten seconds " +
			"while the candidate connects to it directly.",
		when: func(v *View) bool { return v.switchoverRequested() && cascadingCandidateAwaited(v) },
		then: func(v *View) Plan {
			return waits("waiting for the candidate to stream from the leader", "the candidate's connection").wake(time.Second)
		},
		steady: true,
	},
	{
		id: "switchover.observe",
		doc: "The leader checks its replication connections before it evaluates a switchover, because the request " +
			"is newer than the last observation or the candidate has not had time to connect.",
		when: func(v *View) bool {
			return v.switchoverRequested() &&
				(v.Local.At < v.Store.FailoverAt || mayConnectSoon(v, v.Store.Cluster.Failover.Candidate))
		},
		then: func(v *View) Plan {
			return do("checking the standbys before the switchover").wake(50 * time.Millisecond)
		},
	},
	{
		id:   "switchover.refused",
		doc:  "The leader refuses a switchover that is not possible, reports the reason and changes nothing.",
		when: func(v *View) bool { return v.switchoverRequested() && switchoverRefusal(v) != "" },
		then: func(v *View) Plan {
			why := switchoverRefusal(v)
			return problem("switchover refused: "+why, "",
				ClearFailover{Revision: v.Store.Cluster.Failover.ModRevision, Why: why})
		},
	},
	{
		id:   "switchover.scheduled",
		doc:  "A switchover is scheduled for later. The leader continues normally until then.",
		when: func(v *View) bool { return v.switchoverRequested() && v.untilScheduled() > 0 },
		then: func(v *View) Plan {
			return do("a switchover is scheduled for " +
				v.Store.Cluster.Failover.ScheduledAt.UTC().Format(time.RFC3339)).wake(v.untilScheduled())
		},
		steady: true,
	},
	{
		id: "switchover.choose_candidate",
		doc: "The switchover request names no candidate, so the leader selects the most advanced standby that " +
			"streams from it, preferring one that is not degraded. If there is none, it selects a cascading standby.",
		when: func(v *View) bool { return v.switchoverRequested() && v.Store.Cluster.Failover.Candidate == "" },
		then: func(v *View) Plan {
			best := chooseCandidate(v)
			return do("selected "+best+" as the switchover candidate",
				SetCandidate{Candidate: best, Revision: v.Store.Cluster.Failover.ModRevision})
		},
	},
	{
		id: "remote.hand_over",
		doc: "The leader of a standby cluster releases the leader key to the switchover candidate, and its server " +
			"keeps running as a standby. It first disconnects from the remote cluster, where both members use the " +
			"same replication slot.",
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
		doc: "The leader shuts PostgreSQL down cleanly, waits until the candidate has all WAL, and hands the leader " +
			"key over in one transaction. The candidate has offered its lease for the key, or is a Patroni member, " +
			"which cannot do so (hazard 16).",
		when: func(v *View) bool { return v.switchoverRequested() && candidateReady(v) },
		then: handOver,
	},
	{
		id:   "switchover.wait_offer",
		doc:  "The leader continues normally until the switchover candidate has offered its lease for the leader key.",
		when: (*View).switchoverRequested,
		then: func(v *View) Plan {
			return waits("waiting for the candidate to offer its lease", "the candidate's offer")
		},
		steady: true,
	},
	// This member leads a standby cluster, or a cluster that is to become one.
	{
		id: "remote.reinit_command",
		doc: "At an operator's request, the leader of a standby cluster replaces its data with a clone of the remote " +
			"cluster, or with its newest backup. The other members then follow as they would any leader.",
		when: func(v *View) bool { return v.followsRemote() && v.rebuildRequested() && v.free() },
		then: rebuildFromRemote,
	},
	{
		id: "remote.diverged",
		doc: "The timeline of a standby cluster's leader has diverged from the remote cluster's, because a failover " +
			"there lost commits. The leader stops its standby and runs pg_rewind, or clones the remote cluster if " +
			"pg_rewind cannot help. Unless it is the only member, it does neither until another member is running " +
			"with data.",
		when: func(v *View) bool { return v.followsRemote() && v.divergedFromRemote() && v.free() },
		then: rejoinRemote,
	},
	{
		id: "remote.follow",
		doc: "The leader of a standby cluster points its standby at the remote cluster with a reload. It first " +
			"disconnects from its previous upstream and compares its timeline history with the remote cluster's.",
		when: func(v *View) bool {
			r := v.Policy.Remote
			return v.followsRemote() && v.free() && !v.Self.Tags.NoStream &&
				(v.Local.Upstream != r.Name || v.Local.UpstreamConnURL != r.ConnURL)
		},
		then: func(v *View) Plan {
			r := v.Policy.Remote
			p := do("changing the upstream to "+orNone(r.Name),
				Follow{Upstream: r.Name, ConnURL: r.ConnURL}).wake(time.Second)
			p.Problem = r.ConnURL != "" && streamOverdue(v)
			return p
		},
		steady: true,
	},
	{
		id: "remote.not_streaming",
		doc: "The leader of a standby cluster is not receiving WAL from the remote cluster. It checks again that it " +
			"can follow the remote cluster, and creates its replication slot there, which is missing after a " +
			"failover of the remote cluster.",
		when: func(v *View) bool {
			return v.followsRemote() && !v.Local.Streaming && v.Local.Upstream != ""
		},
		then: func(v *View) Plan {
			p := notStreaming(v)
			if p.Problem && v.free() {
				p.Actions = []Action{Follow{Upstream: v.Local.Upstream, ConnURL: v.Local.UpstreamConnURL}}
			}
			return p
		},
		steady: true,
	},
	{
		id:   "remote.steady",
		doc:  "This member leads a standby cluster, and its standby follows the remote cluster or its archive.",
		when: (*View).followsRemote,
		then: func(v *View) Plan {
			if v.Policy.Remote.ConnURL == "" {
				return do("this member leads the standby cluster and restores WAL from the archive")
			}
			return do("this member leads the standby cluster and follows " + orNone(v.Local.Upstream))
		},
		steady: true,
	},
	{
		id:   "remote.not_demoted",
		doc:  "The cluster is paused, so the leader remains the primary although `standby_cluster` is configured.",
		when: func(v *View) bool { return v.Policy.StandbyCluster && v.leadsRunning() },
		then: func(v *View) Plan {
			return problem("cluster is paused: this server is still a primary although standby_cluster is configured",
				"pghactl resume")
		},
		steady: true,
	},
	{
		id:     "leader.steady",
		doc:    "This member is the leader, and PostgreSQL is running as the primary.",
		when:   (*View).leads,
		then:   func(v *View) Plan { return do("this member is the leader") },
		steady: true,
	},

	// A synchronous standby has lost the leader and is frozen: it receives no WAL, so that it can vote for a new
	// leader. A frozen member does nothing else until the freeze ends. The rules that end a freeze come first, followed
	// by the steps of a quorum failover.
	{
		id: "freeze.withdraw_replaced",
		doc: "The leader that this member voted against was replaced by a Patroni member, which does not invalidate " +
			"old votes. This member withdraws its vote before it follows any server.",
		when: func(v *View) bool { return v.mayNotFollow() && v.Store.Cluster.Leader.ModRevision != v.against() },
		then: func(v *View) Plan {
			return do("withdrawing the failover vote: the leader was replaced by "+v.Store.Cluster.Leader.Name,
				WithdrawVote{Revision: ownVoteRevision(v)}).wake(freezeWake)
		},
	},
	{
		id: "freeze.withdraw",
		doc: "This member withdraws its vote against the leader because the leader is responding again, too few " +
			"members voted, or this member is no longer a voter. It may follow the leader again only after the " +
			"consensus store has confirmed the withdrawal (hazard 1).",
		when: func(v *View) bool { return v.mayNotFollow() && thawReason(v) != "" && v.voteOutstanding() },
		then: func(v *View) Plan {
			return problem("abandoning the failover and withdrawing the vote: "+thawReason(v),
				"confirmation of the withdrawal from the consensus store",
				WithdrawVote{Revision: ownVoteRevision(v), LeaderRevision: v.against()}).wake(freezeWake)
		},
	},
	{
		id: "freeze.thaw",
		doc: "The quorum failover was abandoned, and this member has no outstanding vote. It ends its freeze and " +
			"follows the leader again.",
		when: func(v *View) bool { return v.mayNotFollow() && thawReason(v) != "" },
		then: func(v *View) Plan {
			return do("resuming WAL reception: "+thawReason(v), Thaw{Why: thawReason(v)}).wake(freezeWake)
		},
	},
	{
		id: "freeze.start",
		doc: "A frozen member starts PostgreSQL as a standby without an upstream, because it must not follow the " +
			"leader that it is frozen against.",
		when: func(v *View) bool { return v.mayNotFollow() && v.down() && !remoteMayLack(v) },
		then: func(v *View) Plan {
			return startStandby(v, "WAL reception is frozen for a failover, and PostgreSQL is not running",
				StartStandby{})
		},
	},
	{
		id:   "freeze.wait_server",
		doc:  "A frozen member waits for PostgreSQL to finish starting or stopping.",
		when: func(v *View) bool { return v.mayNotFollow() && !v.standby() },
		then: func(v *View) Plan {
			return do("WAL reception is frozen for a failover, and PostgreSQL is not ready").wake(time.Second)
		},
	},
	{
		id: "freeze.restore_hangs",
		doc: "A standby that must vote is stuck in a `restore_command` that the agent cannot interrupt, because the " +
			"server was configured by another program. PostgreSQL does not reload its settings in " +
			"that state, so it cannot be frozen. The agent restarts it without archive recovery.",
		when: func(v *View) bool {
			since := v.Local.RestoringSince
			return v.frozenVoter() && !v.Local.Freeze.Proven && since != 0 && v.Now-since > restoreTimeout
		},
		then: func(v *View) Plan {
			return problem("restore_command is stuck and blocks the failover vote; restarting PostgreSQL without it",
				"", StopServer{Stalled: true}).wake(freezeWake)
		},
	},
	{
		id: "freeze.prove",
		doc: "A standby that has lost the leader stops receiving WAL and verifies this before it votes. Otherwise " +
			"it could acknowledge a commit that its vote does not cover (hazard 9).",
		when: func(v *View) bool { return v.frozenVoter() && !v.Local.Freeze.Proven },
		then: func(v *View) Plan {
			return waits("stopping WAL reception before voting for a failover", "exit of the WAL receiver",
				freezeNow(v)).wake(freezeWake)
		},
	},
	{
		id:  "freeze.vote",
		doc: "A frozen standby publishes its vote, which contains the end of its WAL.",
		when: func(v *View) bool {
			return v.frozenVoter() && !voteCast(v) && v.Local.Freeze.Timeline != 0 && v.Local.Freeze.LSN != 0
		},
		then: func(v *View) Plan {
			vote := ownVote(v)
			return do(fmt.Sprintf("voting for a failover: the local WAL ends at %s on timeline %d", vote.LSN,
				vote.Timeline), CastVote{Vote: vote}).wake(freezeWake)
		},
	},
	{
		id: "freeze.yield",
		doc: "The votes reach the quorum, and another voter has more WAL or is preferred. A frozen standby yields " +
			"to that voter for up to a second.",
		when: func(v *View) bool { return v.frozenVoter() && enoughVotes(v) && betterVoter(v) != "" },
		then: func(v *View) Plan {
			return waits("yielding the failover to "+betterVoter(v), "that member becoming unresponsive").wake(freezeWake)
		},
	},
	{
		id: "freeze.acquire",
		doc: "Enough standbys have voted, and this frozen standby has at least as much WAL as each counted vote, so " +
			"it acquires the leader key. The transaction verifies that the leader, the synchronous set and the " +
			"votes are unchanged (hazard 17).",
		when: func(v *View) bool { return v.frozenVoter() && cannotLead(v) == "" && winningVotes(v) != nil },
		then: func(v *View) Plan {
			votes := winningVotes(v)
			return do(fmt.Sprintf("%d votes reach the failover quorum; acquiring the leader key", len(votes)),
				quorumFailover(v, votes)).wake(freezeWake)
		},
	},
	{
		id:   "freeze.wait_votes",
		doc:  "A frozen standby waits because the votes do not reach the quorum yet or this member cannot lead.",
		when: func(v *View) bool { return v.frozenVoter() && v.Store.Cluster.Leader.Present },
		then: func(v *View) Plan {
			return problem(waitVotesReason(v),
				"more votes, a response from the leader, or "+ago(freezeLimit)+" of waiting").wake(freezeWake)
		},
	},
	{
		id: "freeze.freeze",
		doc: "A quorum of members has lost the leader, or the leader key is proven vacant. A synchronous standby " +
			"freezes: it stops receiving WAL so that it can vote for a new leader. The freeze persists across " +
			"restarts of the agent and of PostgreSQL (hazard 2).",
		when: func(v *View) bool {
			return wantsFreeze(v) && (quorumLostLeader(v) ||
				v.noLeader() && vacancyProven(v) && len(v.Store.Cluster.Sync.QuorumConfig.Sets) > 0)
		},
		then: func(v *View) Plan {
			return problem("the leader "+v.Store.Cluster.LeaderEpoch.Holder+" is lost; freezing WAL reception to start a failover", "", freezeNow(v)).wake(freezeWake)
		},
	},
	{
		id: "freeze.probe",
		doc: "A synchronous standby gets no response from the leader. It repeatedly probes the other members to " +
			"find out whether they have lost the leader too (hazard 19).",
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
		doc:  "PostgreSQL is a primary although another member holds the leader key. The agent stops it immediately.",
		when: func(v *View) bool { return v.otherLeads() && v.writable() },
		then: func(v *View) Plan {
			return problem("demoting PostgreSQL: it is a primary, but "+v.Store.Cluster.Leader.Name+" holds the leader key", "", Demote{Why: "another member leads"})
		},
	},
	{
		id: "member.unowned_leader_key",
		doc: "The leader key contains this member's name, but this agent has no leader lease for it. Either " +
			"this member's lease has ended, or another agent with the same name wrote the key. This member neither " +
			"renews nor adopts the key, and waits for it to expire (hazard 8).",
		when: func(v *View) bool { return v.otherLeads() && v.Store.Cluster.Leader.Name == v.Self.Name },
		then: waitForOwnName,
	},
	{
		id:   "member.data_unreadable",
		doc:  "The data directory cannot be read, so the agent does not modify it.",
		when: func(v *View) bool { return v.otherLeads() && v.Local.Data == DataUnreadable },
		then: func(v *View) Plan {
			return problem("could not read the data directory: "+v.Local.DataDetail, "a readable data directory")
		},
	},
	{
		id: "member.data_foreign",
		doc: "The data directory contains files that are not a PostgreSQL cluster, or is empty while old data " +
			"exists next to it. The agent neither clones into it nor empties it.",
		when: func(v *View) bool { return v.otherLeads() && v.Local.Data == DataForeign },
		then: func(v *View) Plan {
			return problem("refusing to clone into the data directory: "+v.Local.DataDetail,
				"emptying the data directory, or setting a different data_dir")
		},
	},
	{
		id: "member.clone",
		doc: "The data directory is empty or contains only an unfinished clone, so this member clones the leader or " +
			"a standby. It does not clone while the cluster is paused (row H-009), or if the leader is a pod of a " +
			"different installation, which means that two clusters use the same scope.",
		when: func(v *View) bool {
			return v.otherLeads() && v.down() && (v.Local.Data == DataEmpty || v.Local.Data == DataPartial) &&
				!v.Policy.Pause
		},
		then: clone,
	},
	{
		id:  "member.reinit_command",
		doc: "This member replaces its data with a new clone at an operator's request.",
		when: func(v *View) bool {
			_, requested := v.command(CommandReinit)
			return v.otherLeads() && requested && (v.down() || v.knownStandby())
		},
		then: reinit,
	},

	// Another member is the leader, and the local server is down.
	{
		id: "member.pause_down",
		doc: "The cluster is paused, so the agent does not start its stopped server. The exceptions are a manual " +
			"restart (row H-176) and a leader that has just handed over, because a switchover ends with its start " +
			"as a standby.",
		when: func(v *View) bool {
			_, restart := v.command(CommandRestart)
			return v.otherLeads() && v.down() && v.Policy.Pause && !restart && !handedOver(v)
		},
		then: func(v *View) Plan {
			return waits("cluster is paused: PostgreSQL is not running and will not be started",
				"pghactl resume, or a manual restart")
		},
	},
	{
		id: "remote.keep_data",
		doc: "A member of a standby cluster has a former primary's data. The data is neither started as a standby " +
			"nor overwritten until the remote cluster is known to have all of its WAL, or to be a standby that may " +
			"still receive it. The agent checks the remote cluster repeatedly.",
		when: func(v *View) bool {
			return remoteMayLack(v) && !v.bootstrap(BootstrapNever) && !v.bootstrap(BootstrapRunning)
		},
		then: keepForRemote,
	},
	{
		id: "member.start_bad_data",
		doc: "PostgreSQL fails to start because of the content of the data directory, rather than a port, a disk or " +
			"a permission. This member preserves the directory and clones again. If pg_rewind can help, " +
			"`member.down_diverged` runs it instead.",
		when: func(v *View) bool { return v.otherLeads() && v.down() && dataDoesNotStart(v) },
		then: func(v *View) Plan {
			return cloneOver(v, "cloning again because PostgreSQL cannot start with this data: "+v.Result(JobStart).Err)
		},
	},
	{
		id: "member.down_diverged",
		doc: "The local timeline has diverged from the leader's, so this member runs pg_rewind before it starts " +
			"PostgreSQL. It waits for the leader's first checkpoint, which pg_rewind needs. If pg_rewind cannot " +
			"help, it preserves the data directory and clones again. It first measures how much WAL is lost.",
		when: func(v *View) bool { return v.otherLeads() && v.down() && mustRejoin(v) },
		then: rejoin,
	},
	{
		id: "member.compare",
		doc: "The agent compares the local timeline history with the leader's before it starts PostgreSQL, because " +
			"the two may have diverged.",
		when: func(v *View) bool {
			return v.otherLeads() && v.down() && v.diverged() == DivergenceUnknown &&
				v.Result(JobCompare).Failures < startAttempts
		},
		then: compareBeforeStart,
	},
	{
		id:   "member.start",
		doc:  "The agent starts PostgreSQL as a standby, which can stream from the leader.",
		when: func(v *View) bool { return v.otherLeads() && v.down() },
		then: func(v *View) Plan {
			src, _ := v.source()
			return startStandby(v, "PostgreSQL is not running", StartStandby{Upstream: src.Name, ConnURL: src.ConnURL})
		},
	},

	// Another member is the leader, and the local server is running or starting.
	{
		id: "member.announce_restart",
		doc: "An operator requested a restart, and commits may be waiting for this standby. It first announces the " +
			"restart in its member key, then waits up to two `loop_wait` periods for the primary to remove it from " +
			"the synchronous set (row H-137).",
		when: func(v *View) bool {
			c, requested := v.command(CommandRestart)
			return v.otherLeads() && v.standby() && requested && v.awaitsSyncRemoval(c.RequestedAt)
		},
		then: func(v *View) Plan {
			c, _ := v.command(CommandRestart)
			return v.waitForSyncRemoval("an operator requested a restart", c.RequestedAt)
		},
	},
	{
		id:   "member.restart_command",
		doc:  "The agent restarts its running or unresponsive standby at an operator's request.",
		when: func(v *View) bool { return v.otherLeads() && v.restartRequested() && v.Local.Role == RoleStandby },
		then: restartForOperator,
	},
	{
		id: "member.restart_for_settings",
		doc: "PostgreSQL has paused WAL replay because the primary has a higher value for a parameter that requires " +
			"a restart. The agent restarts the standby.",
		when: func(v *View) bool {
			return v.otherLeads() && v.standby() && v.Local.InsufficientSettings != "" && !v.Policy.Pause &&
				v.retryIn(JobRestart) == 0
		},
		then: func(v *View) Plan {
			return do("WAL replay is paused until a restart because the primary has a higher "+v.Local.InsufficientSettings, RestartServer{})
		},
	},
	{
		id: "member.restart_for_sessions",
		doc: "A fault of the standby's server prevents all new sessions, so the agent restarts it. If that does not " +
			"help, it waits a minute before the next restart.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustRestartForSessions(v) },
		then: func(v *View) Plan { return restartForSessions(v, RestartServer{}) },
	},
	{
		id: "member.copy_slots",
		doc: "The standby lacks a configured logical replication slot that the leader has. PostgreSQL loads such a " +
			"slot only at startup, so the agent restarts it once. Members restart one after another.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && v.Local.Streaming && slotsDue(v) },
		then: func(v *View) Plan {
			return do("restarting PostgreSQL to copy logical replication slots from the leader", RestartServer{})
		},
	},
	{
		id: "member.restart_unready",
		doc: "The agent restarts a standby that does not accept connections yet. Either a changed parameter " +
			"requires a restart, or the standby has been starting for 30 seconds and its upstream is unavailable.",
		when: func(v *View) bool { return v.otherLeads() && mustRestartUnready(v) },
		then: stopUnready,
	},
	{
		id:  "member.wait_server",
		doc: "The agent waits for PostgreSQL to finish starting or stopping.",
		when: func(v *View) bool {
			return v.otherLeads() && (v.Local.Server != ServerRunning || v.Local.Role == RoleUnknown)
		},
		then: func(v *View) Plan {
			return waits("PostgreSQL is not ready", "completion of its startup or shutdown").wake(time.Second)
		},
		steady: true,
	},

	// Another member is the leader, and the local server is a running standby.
	{
		id: "member.diverged",
		doc: "The local timeline has diverged from the leader's, so this member stops its standby and runs " +
			"pg_rewind. It then proceeds as in `member.down_diverged`.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustRejoin(v) },
		then: rejoin,
	},
	{
		id: "member.unfollow",
		doc: "This standby disconnects from a former leader, which could still send WAL that the new leader lacks. " +
			"It has no upstream until the new leader's address is known (hazard 23).",
		when: func(v *View) bool {
			_, known := v.source()
			return v.otherLeads() && v.standby() && !known && MustUnfollowFirst(*v, "")
		},
		then: func(v *View) Plan {
			return waits(v.Local.Upstream+" is no longer the leader", "the address of "+v.Store.Cluster.Leader.Name,
				Follow{})
		},
		steady: true,
	},
	{
		id: "member.follow",
		doc: "This standby has the wrong upstream and changes it with a reload. It disconnects from a former leader " +
			"immediately, even before it has checked the new one, because a former primary's timeline may have " +
			"diverged (hazard 23).",
		when: func(v *View) bool {
			src, known := v.source()
			return v.otherLeads() && v.standby() && known && !v.Self.Tags.NoStream &&
				(v.Local.Upstream != src.Name || v.Local.UpstreamConnURL != src.ConnURL)
		},
		then: func(v *View) Plan {
			src, _ := v.source()
			return do("changing the upstream to "+src.Name, Follow{Upstream: src.Name, ConnURL: src.ConnURL})
		},
		steady: true,
	},
	{
		id: "member.compare_running",
		doc: "The standby has not streamed for a while, so the agent compares its timeline history with the " +
			"leader's. It repeats the comparison until streaming resumes.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustCompare(v) },
		then: func(v *View) Plan {
			return problem("the standby is not streaming; comparing its timeline with the leader's", "",
				CompareHistory{Leader: v.Store.Cluster.Leader.Name})
		},
	},
	{
		id: "member.offer",
		doc: "This standby is the candidate of a switchover and is eligible. It offers its lease so that the " +
			"leader can hand the leader key over.",
		when: func(v *View) bool { return v.otherLeads() && v.standby() && mustOffer(v) },
		then: func(v *View) Plan {
			return do("this member is the switchover candidate", OfferLease{For: v.Store.Cluster.Leader.ModRevision})
		},
		steady: true,
	},
	{
		id:  "member.withdraw_offer",
		doc: "This standby is no longer the candidate of a switchover, so it withdraws the offer of its lease.",
		when: func(v *View) bool {
			_, offered := v.Store.Cluster.Offer(v.Self.Name)
			return v.otherLeads() && v.standby() && offered && v.Store.Cluster.Failover.Candidate != v.Self.Name
		},
		then: func(v *View) Plan {
			o, _ := v.Store.Cluster.Offer(v.Self.Name)
			return do("this member is no longer the switchover candidate", WithdrawOffer{Revision: o.ModRevision})
		},
		steady: true,
	},
	{
		id:  "member.not_streaming",
		doc: "This standby is not streaming, and its timeline history is not the cause.",
		when: func(v *View) bool {
			return v.otherLeads() && v.standby() && !v.Local.Streaming && !v.Self.Tags.NoStream
		},
		then:   notStreaming,
		steady: true,
	},
	{
		id:     "member.steady",
		doc:    "Another member is the leader, and this standby follows it.",
		when:   func(v *View) bool { return v.otherLeads() && v.standby() },
		then:   func(v *View) Plan { return do("following " + orNone(v.Local.Upstream)) },
		steady: true,
	},

	// There is no leader, and the cluster is not initialized in etcd.
	{
		id: "bootstrap.adopt_existing",
		doc: "The cluster is not initialized in the consensus store, and the data directory is a former primary's. " +
			"This member initializes the cluster from it.",
		when: func(v *View) bool {
			return v.bootstrap(BootstrapNever) && wasPrimary(v) && possibleLaterLeader(v) == "" &&
				!v.Policy.StandbyCluster
		},
		then: func(v *View) Plan {
			return do("initializing the cluster from the existing data directory", WriteInitialize{})
		},
	},
	{
		id: "bootstrap.probe_remote",
		doc: "The cluster is not initialized in the consensus store, and `standby_cluster` is configured. This member " +
			"checks whether the remote cluster has all of the local WAL.",
		when: func(v *View) bool { return mayJoinRemote(v) && !remoteCheckFresh(v) && v.retryIn(JobCompare) == 0 },
		then: func(v *View) Plan {
			return do("checking whether the local data matches the remote cluster", CompareHistory{Leader: RemoteCluster})
		},
	},
	{
		id: "bootstrap.join_remote",
		doc: "The remote cluster has all of the local WAL, so this member forms a standby cluster from its data " +
			"directory without cloning.",
		when: remoteHasAllWAL,
		then: func(v *View) Plan {
			return do("the remote cluster has all of the local WAL", WriteInitialize{})
		},
	},
	{
		id: "bootstrap.wait_members",
		doc: "The cluster is not initialized in the consensus store, and the data directory is a former primary's. " +
			"This member waits for a member that may have been the leader after it: a known member that has not " +
			"returned yet, or one with data on a later timeline.",
		when: func(v *View) bool {
			return v.bootstrap(BootstrapNever) && wasPrimary(v) && possibleLaterLeader(v) != "" &&
				!v.Policy.StandbyCluster
		},
		then: func(v *View) Plan {
			return problem("the cluster is not initialized in the consensus store, and "+
				possibleLaterLeader(v)+" may have been the leader after this member",
				"starting that member; if it is permanently lost, run pghactl failover --candidate "+v.Self.Name)
		},
	},
	{
		id: "bootstrap.only_standby",
		doc: "The cluster is not initialized in the consensus store, and the data directory is a standby's or its system " +
			"identifier cannot be read. This member waits for the primary's agent. If `standby_cluster` is " +
			"configured and the remote cluster is not known to have all of the local WAL, it waits for an operator; " +
			"no server is made writable.",
		when: func(v *View) bool { return v.bootstrap(BootstrapNever) && v.Local.Data == DataCluster },
		then: waitForPrimary,
	},
	{
		id: "bootstrap.claim",
		doc: "The cluster has never been bootstrapped, the data directory is empty, and the configuration has a " +
			"bootstrap section. This member tries to acquire the bootstrap claim.",
		when: func(v *View) bool { return v.bootstrap(BootstrapNever) && mayBootstrap(v) },
		then: func(v *View) Plan { return claimBootstrap(v, "the cluster does not exist yet", ClaimBootstrap{}) },
	},
	{
		id:   "bootstrap.wait_claim",
		doc:  "This member cannot bootstrap the cluster, so it waits for another member to do so.",
		when: func(v *View) bool { return v.bootstrap(BootstrapNever) },
		then: waitForClaim,
	},
	{
		id: "bootstrap.run",
		doc: "This member bootstraps the cluster: it runs initdb, starts PostgreSQL, creates the roles and " +
			"publishes the cluster. For a standby cluster it clones the remote cluster or restores its backup. It " +
			"never bootstraps into a directory that contains other data.",
		when: func(v *View) bool {
			return v.bootstrap(BootstrapRunning) && v.Store.Cluster.Initialize.Runner == v.Self.Name && v.Lease != 0 &&
				fillable(v) && hasOrigin(v) && v.down()
		},
		then: func(v *View) Plan { return do("bootstrapping the cluster", Bootstrap{From: origin(v)}) },
	},
	{
		id: "bootstrap.reclaim",
		doc: "The member that was bootstrapping the cluster has died. This member tries to acquire the bootstrap " +
			"claim in order to start over.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			return v.bootstrap(BootstrapRunning) && in.Runner == "" && in.RunnerEver && mayBootstrap(v)
		},
		then: func(v *View) Plan {
			return claimBootstrap(v, "the member that was bootstrapping the cluster has died",
				ClaimBootstrap{Reclaim: true})
		},
	},
	{
		id:   "bootstrap.wait",
		doc:  "This member waits for another member to finish bootstrapping the cluster.",
		when: func(v *View) bool { return v.bootstrap(BootstrapRunning) },
		then: waitForBootstrap,
	},

	// There is no leader: rules for the local server.
	{
		id: "vacant.retake",
		doc: "There is no leader, and the last leader is known to be unable to write, so a running primary acquires " +
			"the leader key. This happens when pgha takes over a running cluster from another cluster manager.",
		when: func(v *View) bool {
			return v.noLeader() && v.primary() && retakeRefusal(v) == "" && vacancyProven(v)
		},
		then: func(v *View) Plan { return do("the cluster has no leader, and this server is a primary", acquire(v)) },
	},
	{
		id: "vacant.retake_soon",
		doc: "There is no leader, and this server was the last leader; its agent was down during a pause. The agent " +
			"leaves the primary running for up to a second while it gathers the facts needed to acquire the leader " +
			"key.",
		when: func(v *View) bool { return v.noLeader() && retakesSoon(v) },
		then: func(v *View) Plan {
			return waits("this server is a primary and was the last leader",
				"obtaining a lease and the local WAL position").wake(shortRetry)
		},
	},
	{
		id: "vacant.demote",
		doc: "PostgreSQL is a primary without the leader key, and another member may be the leader now or soon. " +
			"The agent stops it immediately.",
		when: func(v *View) bool { return v.noLeader() && v.writable() },
		then: func(v *View) Plan {
			return problem("demoting PostgreSQL: it is a primary without the leader key", "",
				Demote{Why: "primary without the leader key"})
		},
	},
	{
		id: "vacant.restore",
		doc: "There is no leader, the data directory is empty, and a method in `create_replica_methods` works " +
			"without a leader (`no_leader`), so this member restores a backup. In a standby cluster in which no " +
			"running, eligible member has data, it clones the remote cluster. Like any standby, it becomes the " +
			"leader only if it has enough WAL. A new cluster that this member has bootstrapped and published is " +
			"never replaced.",
		when: func(v *View) bool {
			return v.noLeader() && (v.Policy.MayRestore || lostByAll(v)) && !v.Policy.Pause &&
				v.Store.Cluster.Initialize.State == BootstrapDone &&
				v.down() && (v.Local.Data == DataEmpty || v.Local.Data == DataPartial && !bootstrappedHere(v))
		},
		then: func(v *View) Plan {
			if v.retryIn(JobClone) > 0 {
				return waitFor(v, JobClone, "restoring the backup")
			}
			return do("the cluster has no leader; restoring data from a source that needs none",
				Clone{Partial: v.Local.Data == DataPartial})
		},
	},
	{
		id: "vacant.no_data",
		doc: "There is no leader, and this member has no usable data, so it waits for a leader to clone from. If no " +
			"running member has data, it reports how to bootstrap a new cluster.",
		when: func(v *View) bool { return v.noLeader() && v.Local.Data != DataCluster },
		then: waitForData,
	},
	{
		id: "vacant.await_successor",
		doc: "This member has just released the leader key after a crash, and the synchronous standbys do not need it " +
			"for the failover. It briefly postpones crash recovery, which would compete with the promotion if the " +
			"members share a disk or a host.",
		when: func(v *View) bool { return v.noLeader() && v.down() && successorDueIn(v) > 0 },
		then: func(v *View) Plan {
			return waits("PostgreSQL is not running, and the synchronous standbys are electing a leader",
				"a new leader").wake(successorDueIn(v))
		},
	},
	{
		id: "vacant.start",
		doc: "There is no leader. The agent starts PostgreSQL as a standby so that it can serve reads and take " +
			"part in the election.",
		when: func(v *View) bool { return v.noLeader() && v.down() },
		then: func(v *View) Plan {
			return startStandby(v, "the cluster has no leader, and PostgreSQL is not running", StartStandby{})
		},
	},
	{
		id: "vacant.restart_unready",
		doc: "There is no leader. The agent restarts a standby that does not accept connections yet, because a " +
			"changed parameter requires a restart.",
		when: func(v *View) bool { return v.noLeader() && mustRestartUnready(v) },
		then: stopUnready,
	},
	{
		id: "vacant.restart_for_sessions",
		doc: "There is no leader, and a fault of the standby's server prevents all new sessions. The agent restarts it " +
			"so that it can take part in the election.",
		when: func(v *View) bool {
			return v.noLeader() && v.standby() && mustRestartForSessions(v) && v.retryIn(JobStop) == 0
		},
		then: func(v *View) Plan { return restartForSessions(v, StopServer{Fast: true}) },
	},
	{
		id:   "vacant.wait_server",
		doc:  "There is no leader. The agent waits for PostgreSQL to finish starting or stopping.",
		when: func(v *View) bool { return v.noLeader() && !v.standby() },
		then: func(v *View) Plan {
			return do("the cluster has no leader, and PostgreSQL is not ready").wake(time.Second)
		},
		steady: true,
	},

	// There is no leader, and the local server is a running standby: the leader race.
	{
		id: "upgrade.acquire",
		doc: "This member has the only copy of the upgraded data. It acquires the leader key without a race, and " +
			"reserves a timeline above those of the old version.",
		when: func(v *View) bool { return v.noLeader() && v.awaitsFirstPromotion() },
		then: acquireUpgraded,
	},
	{
		id:   "race.not_eligible",
		doc:  "There is no leader, but this member is not eligible and does not acquire the leader key.",
		when: func(v *View) bool { return v.noLeader() && ineligible(v) != "" },
		then: func(v *View) Plan {
			why, change := "the cluster has no leader, and this member is not eligible: "+ineligible(v), "an eligible member, or a manual failover to this member"
			if v.Self.Tags.NoFailover {
				return waits(why, change).wake(time.Second) // configured deliberately, so not a problem
			}
			return problem(why, change).wake(time.Second)
		},
		steady: true,
	},
	{
		id: "race.wait_resumed",
		doc: "The leader key expired during a pause that has just ended, and the last leader's server may still be " +
			"running. This member waits up to one `ttl` for that member to acquire the key again. An operator's " +
			"request for another leader ends the wait.",
		when: func(v *View) bool { return v.noLeader() && holderAwaited(v) },
		then: func(v *View) Plan {
			left := v.Store.ResumedAt + v.Policy.TTL - v.Now
			return waits("the cluster has just resumed; waiting for the last leader, "+lastHolder(v)+", to acquire the leader key again", ago(left)+" of waiting").wake(min(raceRetry, left))
		},
	},
	{
		id: "race.leave_to_candidate",
		doc: "An operator named a candidate that responds and is eligible, so this member yields to it. It waits " +
			"for the maximum time needed to prove that the last leader cannot write, plus ten seconds.",
		when: func(v *View) bool { return v.noLeader() && candidateAwaited(v) },
		then: func(v *View) Plan {
			return waits("yielding the leader key to the requested candidate "+v.Store.Cluster.Failover.Candidate,
				"that member becoming unresponsive", probeUnlessFresh(v)...).wake(raceRetry)
		},
	},
	{
		id: "race.wait_lease",
		doc: "The leader key is absent, but its last holder may write until its lease expires. This member waits " +
			"until that is ruled out: it queries the consensus store for the lease, and a Patroni member for whether " +
			"its server is a standby. If neither is conclusive, it waits for the `ttl` plus a margin (hazard 5).",
		when: func(v *View) bool { return v.noLeader() && !vacancyProven(v) },
		then: waitForLease,
	},
	{
		id: "race.probe",
		doc: "This member queries the WAL positions of the other members before it acquires the leader key. It " +
			"waits at most a few hundred milliseconds for their responses.",
		when: func(v *View) bool { return v.noLeader() && !probesUsable(v) },
		then: func(v *View) Plan {
			return do("querying the WAL positions of the other members", probeUnlessFresh(v)...).wake(raceRetry)
		},
	},
	{
		id: "race.wait_votes",
		doc: "The cluster is synchronous, and this member may lack an acknowledged commit, so it does not acquire " +
			"the leader key. It waits for the votes of the synchronous standbys or for the last leader.",
		when: func(v *View) bool { return v.noLeader() && expiryRefusal(v) != "" },
		then: func(v *View) Plan {
			return problem(expiryRefusal(v),
				"more running members, the return of "+v.Store.Cluster.Sync.Leader+", or a manual failover", probeAgain(v)...).wake(raceRetry)
		},
		steady: true,
	},
	{
		id: "race.cancel_switchover",
		doc: "A Patroni leader released the leader key for a switchover, but no other responding member has all of " +
			"its WAL. This member clears the request so that the Patroni member can become the leader again.",
		when: func(v *View) bool { return v.noLeader() && betterCandidate(v) != "" && outrunByPatroni(v) },
		then: func(v *View) Plan {
			f := v.Store.Cluster.Failover
			why := "no member has all the WAL that " + f.Leader + " has"
			return problem("switchover canceled: "+why, f.Leader+" becoming the leader again",
				ClearFailover{Revision: f.ModRevision, Why: why}).wake(raceRetry)
		},
	},
	{
		id:   "race.yield",
		doc:  "This member yields the leader key to a better candidate that responded to the probe.",
		when: func(v *View) bool { return v.noLeader() && betterCandidate(v) != "" },
		then: func(v *View) Plan {
			return waits("yielding the leader key to a better candidate: "+betterCandidate(v),
				"that member becoming unresponsive", probeAgain(v)...).wake(raceRetry)
		},
	},
	{
		id: "race.wait_better",
		doc: "This member waits for a better candidate that may be ready soon: up to one `ttl` for a member with " +
			"more WAL whose server is starting, up to five seconds for a member with more WAL that cannot reach " +
			"the consensus store yet, and one second for a less degraded member, or one with a higher " +
			"`failover_priority`, that has not responded yet. It " +
			"does not wait for a member whose agent is unresponsive, with two exceptions for the last leader: up to " +
			"one `ttl` if it shut down with more WAL and this agent has just started, and up to five seconds if " +
			"this member's own lease has just expired too.",
		when: func(v *View) bool { why, _ := awaitedCandidate(v); return v.noLeader() && why != "" },
		then: func(v *View) Plan {
			why, left := awaitedCandidate(v)
			return waits("waiting for a better candidate: "+why,
				"that member becoming ready or unresponsive, or "+ago(left)+" of waiting", probeAgain(v)...).wake(min(raceRetry, left))
		},
	},
	{
		id: "race.acquire",
		doc: "The last leader is known to be unable to write, and no responding member has more WAL. This member " +
			"acquires the leader key.",
		when: (*View).noLeader,
		then: func(v *View) Plan {
			return do("the cluster has no leader, and no responding member has more WAL", acquire(v)).wake(raceRetry)
		},
	},
}

// reconcileRules are all evaluated for a steady plan. Each rule that applies adds its action.
//
//nolint:gochecknoglobals // a constant in all but name
var reconcileRules = []reconcileRule{
	// The configuration and the cluster's keys in etcd.
	{
		id: "reconcile.config",
		doc: "The dynamic configuration has changed, so the agent writes it to the configuration files and reloads " +
			"PostgreSQL. It also does so while the server is starting or unresponsive, because a parameter may be " +
			"the cause.",
		when: func(v *View) bool {
			return v.Store.Cluster.ConfigRev != 0 && v.Store.Cluster.ConfigRev != v.Local.ConfigRev && v.reloadable()
		},
		then: func(v *View) Action { return ApplyConfig{} },
	},
	{
		id:  "reconcile.initialize",
		doc: "The system identifier is missing from the `initialize` key, so the leader writes it (row D-49).",
		when: func(v *View) bool {
			return v.leadsReady() && v.Store.Cluster.Initialize.State != BootstrapDone && v.Local.SystemID != ""
		},
		then: func(v *View) Action { return WriteInitialize{} },
	},
	{
		id: "reconcile.restore_config",
		doc: "The dynamic configuration in the consensus store is missing, or is outdated after a rollback. The leader " +
			"writes back its cached version (row H-013).",
		when: func(v *View) bool { return v.leadsReady() && (v.Store.Cluster.ConfigRev == 0 || v.Store.OldConfig) },
		then: func(v *View) Action { return RestoreConfig{} },
	},
	{
		id:   "reconcile.failover_done",
		doc:  "The leader clears the failover request that made it the leader.",
		when: func(v *View) bool { return v.leadsReady() && v.requestDone() },
		then: func(v *View) Action {
			return ClearFailover{Revision: v.Store.Cluster.Failover.ModRevision, Why: "done"}
		},
	},
	{
		id:   "reconcile.upgrade_failed",
		doc:  "A primary of the old version is running after an upgrade was interrupted. The leader marks it as failed.",
		when: upgradeAbandoned,
		then: func(v *View) Action { return FailUpgrade{Why: upgradeRefusal(v)} },
	},

	// State that the leader publishes or retains for other members.
	{
		id: "reconcile.slots",
		doc: "The agent creates, advances and drops replication slots on its server. It keeps one for each member " +
			"that streams from this server and for each configured slot. An eligible member also keeps one for " +
			"every other member, and for a departed member until `member_slots_ttl` has passed, so that it has the " +
			"WAL that they need if it becomes the leader (row H-108).",
		when: slotsNeedChange,
		then: func(v *View) Action { return SetSlots{v.SlotChanges()} },
	},
	{
		id: "reconcile.release_slots",
		doc: "A slot retains more WAL than still fits on the volume, or twice as much if its consumer is connected. " +
			"The agent releases that WAL if the slot belongs to a member, or is a standby's copy of a permanent slot. " +
			"This rule also applies to plans that are not steady, and during a pause.",
		when:   func(v *View) bool { return len(slotsToRelease(v)) > 0 },
		then:   func(v *View) Action { return ReleaseSlots{slotsToRelease(v)} },
		urgent: true,
	},
	{
		id: "reconcile.logical_slots",
		doc: "The leader creates a configured logical replication slot. PostgreSQL first waits for all running " +
			"transactions to end.",
		when: func(v *View) bool { return len(logicalMissing(v)) > 0 },
		then: func(v *View) Action { return AddLogicalSlots{logicalMissing(v)} },
	},
	{
		id: "reconcile.status",
		doc: "The leader publishes its LSN and the positions of its replication slots, at most once per " +
			"`loop_wait`. A slot that was created or dropped is published immediately.",
		when: func(v *View) bool {
			return v.leadsReady() && v.Local.LSN != 0 &&
				(v.Local.LSN != v.Store.Cluster.Status.Optime || v.Local.SlotsMoved) &&
				(v.Store.StatusAt == 0 || v.Now-v.Store.StatusAt >= v.Policy.LoopWait)
		},
		then: func(v *View) Action { return WriteStatus{Optime: v.Local.LSN} },
	},
	{
		id: "reconcile.history",
		doc: "The published timeline history does not end at the start of the leader's timeline, so the leader " +
			"publishes it again (row D-71).",
		when: func(v *View) bool { return v.leadsRunning() && historyStale(v) },
		then: func(v *View) Action { return WriteHistory{} },
	},
	{
		id: "reconcile.checkpoint",
		doc: "The leader runs a checkpoint after its own promotion or that of the remote cluster, because " +
			"`pg_control` still shows the old timeline and pg_rewind reads it from there (row H-084).",
		when: func(v *View) bool { return v.leadsReady() && v.Local.PromotedCheckpoint == No },
		then: func(v *View) Action { return CheckpointNow{} },
	},
	{
		id: "reconcile.failsafe",
		doc: "The leader updates the list of members to contact in `failsafe_mode` when the membership changes, or " +
			"removes the list (row D-72). The list does not change while the leader relies on promises or is " +
			"requesting them.",
		when: func(v *View) bool { return v.leadsReady() && failsafeStale(v) && !v.reliesOnPromises() },
		then: func(v *View) Action { return WriteFailsafe{Members: failsafeWanted(v)} },
	},
	{
		id:  "reconcile.old_vote",
		doc: "This member withdraws a vote that it cast against an earlier leader.",
		when: func(v *View) bool {
			vote, ok := v.Store.Cluster.Vote(v.Self.Name)
			return ok && vote.Active() && vote.LeaderRevision < v.Store.Cluster.LeaderEpoch.ModRevision &&
				(v.Store.Cluster.Leader.Present || !v.Local.Freeze.Recorded) // if it is frozen, it may have voted again
		},
		then: func(v *View) Action { return WithdrawVote{Revision: ownVoteRevision(v)} },
	},

	// Synchronous replication. The leader takes one step at a time (sync.go), so at most one of these applies.
	{
		id: "sync.activate",
		doc: "The leader publishes that no other member may lead until a set of standbys is known to have every " +
			"commit. Either synchronous mode was just enabled, or the `sync` key belongs to another leader or has a " +
			"form that cannot be changed incrementally.",
		step: syncActivate,
	},
	{
		id: "sync.announce",
		doc: "A standby joined or left, or the configuration changed. The leader publishes the new set of " +
			"synchronous standbys in addition to the old one, so a failover needs a quorum of both (hazard 3).",
		step: syncAnnounce,
	},
	{
		id: "sync.apply",
		doc: "The leader sets `synchronous_standby_names` to match the published set and verifies that every server " +
			"process uses it. In strict mode without a standby, commits block (hazard 13).",
		step: syncApply,
	},
	{
		id: "sync.confirm",
		doc: "The new setting is in effect, and enough of the new standbys have every earlier acknowledged commit. " +
			"The leader publishes only the new set, in a form that Patroni can also read.",
		step: syncConfirm,
	},
	{
		id: "sync.loosen",
		doc: "No synchronous standby is left, and the mode is not strict. Before commits stop waiting, the leader " +
			"publishes that no other member may lead.",
		step: syncLoosen,
	},
	{
		id: "sync.relax",
		doc: "The leader lets commits complete without a standby, because it has published that no other member " +
			"may lead or synchronous mode was disabled.",
		step: syncRelax,
	},
	{
		id: "sync.settle",
		doc: "The leader rewrites the `sync` key unchanged before it changes `synchronous_standby_names`. This " +
			"invalidates any earlier write that may still be in flight to the consensus store.",
		step: syncSettle,
	},
	{
		id: "sync.turn_off",
		doc: "Synchronous mode was disabled, so the leader deletes the `sync` key. Only then may commits stop " +
			"waiting (row D-59).",
		step: syncTurnOff,
	},
	{
		id: "sync.prepare",
		doc: "A synchronous standby sets the `synchronous_standby_names` that it would need as the next leader, " +
			"which has no effect on a standby. Commits are therefore synchronous from the first moment after a " +
			"promotion.",
		when: mustPrepare,
		then: func(v *View) Action { return SetSync{Setting: settingOnceLeader(v)} },
	},
}
