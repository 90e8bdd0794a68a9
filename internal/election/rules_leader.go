package election

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// leaderRules bring the leader's server into service, or give up the key.
var leaderRules = []rule{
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
				return problem(
					"releasing the leader key because the data directory is missing or unreadable: "+v.Local.DataDetail,
					"", ReleaseLeader{Why: "data directory missing"},
				)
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
			promotionAhead := v.toBePromoted() || v.leads() && mustStartAsStandby(v)
			return reservationUsed(v) && promotionAhead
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
		id: "leader.compare_wal",
		doc: "The leader of a synchronous cluster has crashed, and too few standbys are running for a failover, or it " +
			"has restarted as a standby. Recovery ends early if the WAL is damaged, so the leader releases the key. It " +
			"can lead again after the election has compared its WAL with that of the voters (hazard 30).",
		when: func(v *View) bool { return mustCompareWithVoters(v) && !(v.down() && votersRun(v) && !v.Local.Signal) },
		then: func(v *View) Plan {
			const why = "releasing the leader key so that an election compares the WAL with the synchronous standbys"
			if v.down() {
				return problem("PostgreSQL is down on the leader; "+why, "", ReleaseLeader{Why: "server down"})
			}
			return problem("PostgreSQL has restarted on the leader; "+why, "", stopAndRelease())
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
		when: func(v *View) bool { return v.leads() && v.crashed() && votersRun(v) },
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
			crashedLeader := v.leads() && v.crashed()
			return crashedLeader && v.Policy.PrimaryStartTimeout == 0 && v.anotherCouldLead(false)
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
		doc: "The leader's server is stalled, unresponsive or in recovery, and the candidate named by an operator cannot or " +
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
		doc: "The leader's server is stalled, unresponsive or in recovery. Before it steps down, the leader checks that the " +
			"candidate named by an operator can lead.",
		when: func(v *View) bool {
			requestDue := v.leads() && v.failoverDue()
			return requestDue && (!candidateProbed(v) || candidateUnfit(v) != "")
		},
		then: probeCandidate,
	},
	{
		id: "failover.keep_commits",
		doc: "The leader's server is stalled, unresponsive or in recovery, and the cluster is synchronous. The leader " +
			"converts a manual failover into a switchover: the candidate is preferred, but becomes the leader only " +
			"if it has every acknowledged commit.",
		when: func(v *View) bool {
			requestDue := v.leads() && v.failoverDue()
			return requestDue && v.Store.Cluster.Sync.Active() && !v.Store.Cluster.Failover.IsSwitchover()
		},
		then: keepCommits,
	},
	{
		id: "failover.stop_server",
		doc: "The leader's server is stalled, unresponsive or in recovery, and an operator requested a failover to an " +
			"eligible candidate. The leader stops PostgreSQL and releases the leader key. The shutdown is clean if " +
			"it completes promptly, and forced otherwise.",
		when: func(v *View) bool { return v.leads() && v.failoverDue() },
		then: stopForFailover,
	},

	// This member is the leader, and its server is starting, unresponsive or awaiting promotion.
	{
		id: "leader.start_timeout",
		doc: "PostgreSQL has been starting for longer than `primary_start_timeout`, and another member is " +
			"eligible. The leader stops PostgreSQL and releases the leader key.",
		when: func(v *View) bool { return v.leads() && startsTooLong(v) && v.anotherCouldLead(true) },
		then: func(v *View) Plan {
			return problem(
				"primary_start_timeout exceeded, failing over: PostgreSQL has been starting for "+
					ago(v.Now-v.Local.Since), "", StopServer{ReleaseAfter: true},
			)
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
			needsRestart := v.restartRequested() || v.restartForSettingsDue()
			return v.leadsStandbyCluster() && v.Local.Role == pgstate.RoleStandby && needsRestart
		},
		then: restartStandby,
	},
	{
		id:   "remote.incomplete_record",
		doc:  "The leader of a standby cluster proceeds as in `member.incomplete_record`.",
		when: func(v *View) bool { return v.leadsStandbyCluster() && !v.Policy.Pause && v.mustStopForIncomplete() },
		then: stopForIncomplete,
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
		when: func(v *View) bool { return v.leads() && v.restartRequested() && v.Local.Role == pgstate.RolePrimary },
		then: restartForOperator,
	},
	{
		id: "leader.restart_stalled",
		doc: "A process of the leader's server has hung for `pgha.stall_timeout`, its disks work, and no standby " +
			"can take over. The leader kills PostgreSQL in order to start it again, which loses no data.",
		when: mustRestartStalled,
		then: func(v *View) Plan {
			return problem("killing PostgreSQL in order to restart it: "+v.Local.Stall.String(), "",
				StopServer{Stalled: true})
		},
	},
	{
		id: "leader.stalled",
		doc: "Commits are waiting or sessions cannot be opened, and nothing on their path advances. The leader keeps " +
			"the leader key until `leader.resign` applies, which requires a standby whose disk works.",
		when:   (*View).stalledPrimary,
		then:   waitStalled,
		steady: true,
	},
	{
		id: "leader.unresponsive",
		doc: "The leader's server is not responding. No stall is known, so it may only be overloaded. " +
			"The leader keeps the leader key and reports a problem.",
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
			synchronous := v.Policy.Sync.Mode != SyncOff || v.Store.Cluster.Sync.Active()
			return v.toBePromoted() && v.snapshotOld() && synchronous
		},
		then: func(v *View) Plan {
			return do(
				"waiting to read the new synchronous set from the consensus store before promoting",
			).wake(shortRetry)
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
			switchoverDue := v.switchoverRequested() && v.untilScheduled() <= 0
			return v.leads() && mustRestartForSessions(v) && !switchoverDue
		},
		then: func(v *View) Plan { return restartForSessions(v, RestartServer{}) },
	},
	{
		id: "leader.restart_for_libraries",
		doc: "An update has replaced the programs of the running primary, and its new sessions cannot load a library " +
			"that is in use, such as PL/pgSQL. The leader restarts it, which loses no data.",
		when: mustRestartForLibraries,
		then: restartForLibraries,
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
}

// switchoverRules hand the leader key to another member on request.
var switchoverRules = []rule{
	// This member is the leader, its server is running, and a switchover was requested.
	{
		id: "switchover.wait_cascading",
		doc: "The switchover candidate is a cascading standby. The leader continues normally for up to ten seconds " +
			"while the candidate connects to it directly.",
		when: func(v *View) bool { return v.switchoverRequested() && cascadingCandidateAwaited(v) },
		then: func(v *View) Plan {
			return waits("waiting for the candidate to stream from the leader",
				"the candidate's connection").wake(time.Second)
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
		id: "switchover.wait_slots",
		doc: "The candidate's copies differ from the leader's logical replication slots. The leader continues " +
			"normally for up to two `loop_wait` periods, and then refuses the switchover.",
		when: func(v *View) bool { return v.switchoverRequested() && awaitsCopies(v) },
		then: func(v *View) Plan {
			return waits("waiting for the candidate's copies of the logical replication slots",
				"the candidate's report").wake(time.Second)
		},
		steady: true,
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
		doc: "The switchover request names no candidate, so the leader selects the standby that streams from it and " +
			"has the least WAL to replay, preferring one that is not degraded. If there is none, it selects a " +
			"cascading standby.",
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
		doc: "The leader waits until the candidate's replay lag is small. It then shuts PostgreSQL down cleanly, " +
			"waits until the candidate has all WAL, and hands the leader key over in one transaction. The candidate " +
			"has offered its lease for the key, or is a Patroni member, which cannot do so (hazard 16).",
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
}

// standbyLeaderRules apply to the leader of a standby cluster.
var standbyLeaderRules = []rule{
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
			return v.followsRemote() && v.free() && v.mustRepoint(r.Name, r.ConnURL)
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
		id:   "remote.restart_to_stream",
		doc:  "The leader of a standby cluster proceeds as in `member.restart_to_stream`.",
		when: func(v *View) bool { return v.followsRemote() && v.free() && streamRestartReason(v) != "" },
		then: restartToStream,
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
}
