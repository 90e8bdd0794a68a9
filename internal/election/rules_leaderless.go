package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// bootstrapRules create the cluster.
var bootstrapRules = []rule{
	// There is no leader, and the cluster is not initialized in etcd.
	{
		id: "bootstrap.adopt_existing",
		doc: "The cluster is not initialized in the consensus store, and the data directory is a former primary's. " +
			"This member initializes the cluster from it.",
		when: func(v *View) bool {
			return unregisteredPrimary(v) && possibleLaterLeader(v) == ""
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
			return do("checking whether the local data matches the remote cluster",
				CompareHistory{Leader: pgstate.RemoteCluster})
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
			return unregisteredPrimary(v) && possibleLaterLeader(v) != ""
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
			isRunner := v.bootstrap(BootstrapRunning) && v.Store.Cluster.Initialize.Runner == v.Self.Name
			canCreateData := fillable(v) && hasOrigin(v) && v.down()
			return isRunner && v.Lease != 0 && canCreateData
		},
		then: func(v *View) Plan { return do("bootstrapping the cluster", Bootstrap{From: origin(v)}) },
	},
	{
		id: "bootstrap.reclaim",
		doc: "The member that was bootstrapping the cluster has died. This member tries to acquire the bootstrap " +
			"claim in order to start over.",
		when: func(v *View) bool {
			in := v.Store.Cluster.Initialize
			runnerGone := in.Runner == "" && in.RunnerEver
			return v.bootstrap(BootstrapRunning) && runnerGone && mayBootstrap(v)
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
}

// unregisteredPrimary reports whether the local data is a primary's, and the store has no record of the cluster.
func unregisteredPrimary(v *View) bool {
	return v.bootstrap(BootstrapNever) && wasPrimary(v) && !v.Policy.StandbyCluster
}

// raceRules apply while nobody is the leader.
var raceRules = []rule{
	// There is no leader: rules for the local server.
	{
		id: "vacant.retake",
		doc: "There is no leader, and the last leader is known to be unable to write, so a running primary acquires " +
			"the leader key. This happens when pgha takes over a running cluster from another cluster manager.",
		when: func(v *View) bool {
			primaryWithoutKey := v.noLeader() && v.primary()
			return primaryWithoutKey && retakeRefusal(v) == "" && vacancyProven(v)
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
			leaderless := v.noLeader() && v.Store.Cluster.Initialize.State == BootstrapDone
			if !leaderless || v.Policy.Pause || !v.down() {
				return false
			}
			needsData := v.Local.Data == DataEmpty || v.Local.Data == DataPartial && !bootstrappedHere(v)
			return needsData && (v.Policy.MayRestore || lostByAll(v))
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
			restartDue := mustRestartForSessions(v) && v.retryIn(JobStop) == 0
			return v.noLeader() && v.standby() && restartDue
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
		id:     "race.not_eligible",
		doc:    "There is no leader, but this member is not eligible and does not acquire the leader key.",
		when:   func(v *View) bool { return v.noLeader() && ineligible(v) != "" },
		then:   notEligible,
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
			return waits(
				"the cluster has just resumed; waiting for the last leader, "+lastHolder(v)+
					", to acquire the leader key again", ago(left)+" of waiting",
			).wake(min(raceRetry, left))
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
			return problem(expiryRefusal(v), whatEndsVacancy(v), probeAgain(v)...).wake(raceRetry)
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
		id: "race.lost_wal",
		doc: "This member was the last leader of a synchronous cluster, and a voter has WAL that it has lost. It leaves " +
			"the election to the voters (hazard 30).",
		when: func(v *View) bool { ahead, _ := compareWithVoters(v); return v.noLeader() && ahead != "" },
		then: func(v *View) Plan {
			ahead, _ := compareWithVoters(v)
			return problem("this member was the last leader, but "+ahead+" has more of its WAL: the local WAL is "+
				"damaged, or the disk was reverted to an older snapshot", whatEndsVacancy(v),
				probeAgain(v)...).wake(raceRetry)
		},
		steady: true,
	},
	{
		id: "race.wait_voters",
		doc: "This member was the last leader of a synchronous cluster, and its server has restarted. It waits until a " +
			"quorum of voters has shown no more WAL: up to one `ttl`, or `primary_start_timeout` while a voter is " +
			"recovering WAL that it may lack (hazard 30).",
		when: func(v *View) bool { names, _ := awaitedVoters(v); return v.noLeader() && names != "" },
		then: func(v *View) Plan {
			names, left := awaitedVoters(v)
			return waits("waiting for the WAL position of "+names+", to check that this member lost no WAL in its restart",
				"a response, or "+ago(left)+" of waiting", probeAgain(v)...).wake(min(raceRetry, left))
		},
		steady: true,
	},
	{
		id: "race.wait_better",
		doc: "In an asynchronous cluster, this member waits up to one `ttl` for a member that may have more WAL and " +
			"is probably alive: one that has reported during this election that it can lead soon, a registered " +
			"standby that does not respond, or the last leader after an outage of the whole cluster. While the " +
			"last leader is back and recovering, the limit is `primary_start_timeout`. It waits one second " +
			"for a less degraded member, or one with a higher `failover_priority`, that has not responded " +
			"yet or is still receiving the WAL of a clean shutdown.",
		when: func(v *View) bool { why, _ := awaitedCandidate(v); return v.noLeader() && why != "" },
		then: func(v *View) Plan {
			why, left := awaitedCandidate(v)
			return waits("waiting for a better candidate: "+why,
				"that member becoming ready, or "+ago(left)+" of waiting", probeAgain(v)...).wake(min(raceRetry, left))
		},
	},
	{
		id: "race.wait_notice",
		doc: "The agent has just started, and another member has not responded. The cluster may have continued in a new " +
			"consensus store, whose members send a notice every second. This member acquires the leader key no sooner " +
			"than three seconds after it first read its store (hazard 29).",
		when: func(v *View) bool { return v.noLeader() && noticeDueIn(v) > 0 },
		then: waitForNotice,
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
