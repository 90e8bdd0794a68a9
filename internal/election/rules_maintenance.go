package election

import (
	"fmt"
	"time"
)

// upgradeRules apply during a major upgrade.
var upgradeRules = []rule{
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
		id: "upgrade.finish_replay",
		doc: "The cluster was upgraded, and this standby has received WAL of the old version that it has not replayed. " +
			"It keeps running for up to 30 seconds, out of service, so that it can reuse its files.",
		when: (*View).finishesReplay,
		then: func(v *View) Plan {
			return waits("the cluster was upgraded",
				"replay of the old version's shutdown checkpoint").wake(time.Second)
		},
	},
	{
		id:   "upgrade.stop_outdated",
		doc:  "The cluster was upgraded, so the agent stops its server of the old version.",
		when: func(v *View) bool { return v.DataOutdated() && (!v.down() || v.LeaderLease.Held()) },
		then: stopOutdated,
	},
	{
		id: "upgrade.rebuild",
		doc: "The local data is of the version before the last upgrade. Such members are rebuilt one at a time. A " +
			"standby reuses its relation files if it stopped at the leader's shutdown checkpoint and another standby " +
			"has a copy of the data. Otherwise it clones the leader.",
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
}

// restoreRules apply during a point-in-time recovery.
var restoreRules = []rule{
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
				StopServer{Fast: true, ReleaseAfter: true})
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
			return waits("PostgreSQL is paused at the recovery target",
				"pghactl restore accept, or pghactl restore abandon")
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
}

// pauseRules apply while the cluster is paused.
var pauseRules = []rule{
	// The cluster is paused. These rules keep later rules from starting, stopping or promoting servers (rows H-174 to
	// H-181).
	{
		id: "pause.take_free_key",
		doc: "While the cluster is paused, a running primary acquires the vacant leader key. It does not if another " +
			"member has been the leader since, because that member's commits would be lost.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			primaryOfCluster := v.primary() && in.State == BootstrapDone && in.SystemID == v.Local.SystemID
			if !v.pausedWithoutLeader() || !primaryOfCluster {
				return false
			}
			return vacancyProven(v) && retakeRefusal(v) == ""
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
			return v.pausedLeader() && v.down() && v.Local.Data == DataCluster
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
			return v.pausedWithoutLeader() && v.Store.Cluster.Failover.Candidate != v.Self.Name
		},
		then: func(v *View) Plan {
			return problem("cluster is paused and has no leader", whatEndsPausedVacancy(&v.Store.Cluster))
		},
		steady: true,
	},
	{
		id: "pause.leader_not_running",
		doc: "The cluster is paused, so the leader takes no action on its server, which is unresponsive, starting " +
			"or stopping. An operator can request a failover or a restart.",
		when: func(v *View) bool {
			return v.pausedLeader() && v.Local.Server != ServerRunning && !v.operatorOverride()
		},
		then: func(v *View) Plan {
			return waits("cluster is paused: PostgreSQL on the leader is not accepting connections",
				"pghactl resume, or a manual failover or restart")
		},
		steady: true,
	},
}

// pausedLeader reports whether the cluster is paused and this member has the leader lease.
func (v *View) pausedLeader() bool { return v.Policy.Pause && v.LeaderLease.Held() }

// pausedWithoutLeader reports whether the cluster is paused, with no leader key and no leader lease on this member.
func (v *View) pausedWithoutLeader() bool {
	return v.Policy.Pause && v.noLeader() && !v.LeaderLease.Held()
}
