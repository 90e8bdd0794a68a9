package election

import "github.com/pgha/pgha/internal/base/pgstate"

// reconcileRules are all evaluated for a steady plan. Each rule that applies adds its action.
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
			"WAL that they need if it becomes the leader (row H-108). A standby retains unarchived WAL with a slot " +
			"that has its own name.",
		when: slotsNeedChange,
		then: func(v *View) Action { return SetSlots{v.SlotChanges()} },
	},
	{
		id: "reconcile.release_slots",
		doc: "A slot retains more WAL than still fits on the volume, or twice as much if its consumer is connected. " +
			"The agent releases that WAL if the slot belongs to a member, or is a standby's copy of a permanent slot. " +
			"A standby releases unarchived WAL only at four times that amount, and only if the leader has it. " +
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
		doc: "The leader publishes its LSN, the position that its synchronous standbys have confirmed, and the " +
			"positions of its replication slots, at most once per `loop_wait`. " +
			"A slot that was created or dropped is published immediately.",
		when: func(v *View) bool {
			return v.leadsReady() && v.Local.LSN != 0 &&
				(v.Store.StatusAt == 0 || v.Now-v.Store.StatusAt >= v.Policy.LoopWait) && statusStale(v)
		},
		then: func(v *View) Action { return WriteStatus{Optime: v.Local.LSN, Confirmed: confirmedToPublish(v)} },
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
		when: func(v *View) bool { return v.leadsReady() && v.Local.PromotedCheckpoint == pgstate.No },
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
			againstEarlierLeader := ok && vote.Active() && vote.LeaderRevision < v.Store.Cluster.LeaderEpoch.ModRevision
			mayHaveVotedAgain := v.noLeader() && v.Local.Freeze.Recorded
			return againstEarlierLeader && !mayHaveVotedAgain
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
			"The leader publishes only the new set, in a form that Patroni can also read. This ends a waiver of " +
			"strict mode.",
		step: syncConfirm,
	},
	{
		id: "sync.loosen",
		doc: "No synchronous standby is left, and strict mode is off or waived. Before commits stop waiting, the " +
			"leader publishes that no other member may lead.",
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
