package election

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// freezeRules apply to a synchronous standby that has lost the leader.
var freezeRules = []rule{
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
		doc: "This member withdraws its vote against the leader because the leader is responding again, the " +
			"votes reach the quorum but elect no member, or this member is no longer a voter. It may follow the " +
			"leader again only after the consensus store has confirmed the withdrawal (hazard 1).",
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
			restoreStalled := since != 0 && v.Now-since > restoreTimeout
			return v.frozenVoter() && !v.Local.Freeze.Proven && restoreStalled
		},
		then: func(v *View) Plan {
			return problem("restore_command is stuck and blocks the failover vote; restarting PostgreSQL without it",
				"", StopServer{Stalled: true}).wake(freezeWake)
		},
	},
	{
		id: "freeze.prove",
		doc: "A standby that has lost the leader stops receiving WAL and verifies this before it votes. Otherwise " +
			"it could acknowledge a commit that its vote does not cover (hazard 9). PostgreSQL stops its WAL " +
			"receiver only after it has replayed the received WAL, so the agent cancels queries that block replay.",
		when: func(v *View) bool { return v.frozenVoter() && !v.Local.Freeze.Proven },
		then: func(v *View) Plan {
			return waits("stopping WAL reception before voting for a failover",
				"replay of the received WAL, and exit of the WAL receiver", freezeNow(v)).wake(freezeWake)
		},
	},
	{
		id:  "freeze.vote",
		doc: "A frozen standby publishes its vote, which contains the end of its WAL.",
		when: func(v *View) bool {
			positionKnown := v.Local.Freeze.Timeline != 0 && v.Local.Freeze.LSN != 0
			return v.frozenVoter() && !voteCast(v) && positionKnown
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
			return waits("yielding the failover to "+betterVoter(v),
				"that member becoming unresponsive").wake(freezeWake)
		},
	},
	{
		id: "freeze.wait_last_leader",
		doc: "The failover needs the vote of a standby that has restarted since it last replicated, and whose WAL may " +
			"be damaged. The winner waits until the last leader has shown no more WAL: up to one `ttl`, or " +
			"`primary_start_timeout` while that member is recovering WAL that the winner may lack (hazard 30). It also " +
			"waits if both the last leader and another member have crashed repeatedly as the primary.",
		when: func(v *View) bool {
			if votes := votesForBetterCopy(v); votes != nil {
				return v.awaitsLastLeader(votes, v.ownPosition())
			}
			mayWin := v.frozenVoter() && cannotLead(v) == "" && winningVotes(v) != nil
			return mayWin && v.awaitsLastLeader(winningVotes(v), ownVote(v))
		},
		then: waitForLastLeader,
	},
	{
		id: "freeze.wait_notice",
		doc: "This member has the votes to win, but its agent has just started and another member has not responded. " +
			"It waits as in `race.wait_notice`.",
		when: func(v *View) bool {
			if noticeDueIn(v) <= 0 {
				return false
			}
			return votesForBetterCopy(v) != nil || v.frozenVoter() && cannotLead(v) == "" && winningVotes(v) != nil
		},
		then: waitForNotice,
	},
	{
		id: "freeze.acquire_for_voters",
		doc: "This member is no voter, but has more WAL than the voters, which cannot prove that they have every " +
			"commit. Either it was the last leader, or it has all the WAL with which that leader was elected. It " +
			"acquires the leader key with their votes (hazards 3 and 30).",
		when: func(v *View) bool { return votesForBetterCopy(v) != nil },
		then: func(v *View) Plan {
			return do("the voters are frozen, and this member has more WAL than each of them; acquiring the leader key",
				quorumFailover(v, votesForBetterCopy(v))).wake(freezeWake)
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
		id: "freeze.wait_votes",
		doc: "A frozen standby waits because the votes do not reach the quorum yet or this member cannot lead. It " +
			"waits for missing votes as long as the leader does not respond.",
		when: func(v *View) bool { return v.frozenVoter() && v.Store.Cluster.Leader.Present },
		then: func(v *View) Plan {
			return problem(waitVotesReason(v), "more votes, or a response from the leader").wake(freezeWake)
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
			if c := &v.Store.Cluster; c.ShutDownCleanly(c.LeaderEpoch.ModRevision) {
				return do(
					"the leader "+c.LeaderEpoch.Holder+" has shut down; freezing WAL reception to elect its successor",
					freezeNow(v),
				).wake(freezeWake)
			}
			return problem(describeLostLeader(v)+"; freezing WAL reception to start a failover", "", freezeNow(v)).wake(freezeWake)
		},
	},
	{
		id: "freeze.probe",
		doc: "A synchronous standby gets no response from the leader, or could not reach its server for " +
			"`pgha.stall_timeout`. It repeatedly probes the other members to find out whether they have lost the " +
			"leader too (hazard 19).",
		when: func(v *View) bool {
			// Waiting for the responses must not delay an operator's request.
			idle := len(v.Commands) == 0 && v.Store.Cluster.Failover.IsZero() && v.Store.Cluster.Leader.Present
			probeDue := !lostProbeFresh(v) && !probing(v)
			return wantsFreeze(v) && (idle || probeDue)
		},
		then:   probeLostLeader,
		steady: true,
	},
}

// followerRules apply while another member is the leader.
var followerRules = []rule{
	// Another member is the leader: rules for the local server, its data and operator commands.
	{
		id:   "member.demote",
		doc:  "PostgreSQL is a primary although another member holds the leader key. The agent stops it immediately.",
		when: func(v *View) bool { return v.otherLeads() && v.writable() },
		then: func(v *View) Plan {
			return problem(
				"demoting PostgreSQL: it is a primary, but "+v.Store.Cluster.Leader.Name+" holds the leader key", "",
				Demote{Why: "another member leads"},
			)
		},
	},
	{
		id: "member.release_abandoned_key",
		doc: "The leader key has outlived this member's leader lease, usually because the consensus store was " +
			"unavailable. The key is proven to have been this server's, which is now a standby, so this member " +
			"releases it and takes part in the election (hazard 28).",
		when: (*View).mayReleaseAbandoned,
		then: func(v *View) Plan {
			return problem("releasing the leader key because this member's leader lease has ended",
				"a response from the consensus store", ReleaseAbandonedKey{Key: v.Store.Cluster.Leader})
		},
	},
	{
		id: "member.unowned_leader_key",
		doc: "The leader key contains this member's name, but this agent has no leader lease for it. Either " +
			"this member's lease has ended, or another agent with the same name wrote the key. This member neither " +
			"renews nor adopts the key (hazard 8). It starts PostgreSQL as a standby and fails the heartbeats of " +
			"synchronous standbys, so that they can elect a leader before the key expires.",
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
			needsData := v.Local.Data == DataEmpty || v.Local.Data == DataPartial
			return v.stoppedFollower() && needsData && !v.Policy.Pause
		},
		then: clone,
	},
	{
		id:  "member.reinit_command",
		doc: "This member replaces its data with a new clone at an operator's request.",
		when: func(v *View) bool {
			_, requested := v.command(CommandReinit)
			cannotWrite := v.down() || v.knownStandby()
			return v.otherLeads() && requested && cannotWrite
		},
		then: reinit,
	},
	{
		id: "member.reuse_mismatch",
		doc: "The files that this member reused in a major upgrade differ from those of another member. It stops " +
			"PostgreSQL and clones again, provided that a verified standby remains. Either copy may be the damaged " +
			"one, so it preserves the data directory.",
		when: (*View).mustReplaceReused,
		then: replaceReused,
	},
	{
		id: "member.keep_lost_wal",
		doc: "A former primary became the leader again without this member's WAL position, and turns out to have lost " +
			"WAL that this member had confirmed. This member stops PostgreSQL and keeps its data until an operator " +
			"reinitializes it (hazard 30).",
		when: func(v *View) bool { return v.otherLeads() && !v.Policy.Pause && holdsLostWAL(v) },
		then: keepLostWAL,
	},

	// Another member is the leader, and the local server is down.
	{
		id: "member.pause_down",
		doc: "The cluster is paused, so the agent does not start its stopped server. The exceptions are a manual " +
			"restart (row H-176) and a leader that has just handed over, because a switchover ends with its start " +
			"as a standby.",
		when: func(v *View) bool {
			_, restart := v.command(CommandRestart)
			startRequested := restart || handedOver(v)
			return v.stoppedFollower() && v.Policy.Pause && !startRequested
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
			"a permission, and a start without clients has confirmed that. This member preserves the directory and " +
			"clones again. If pg_rewind can help, " +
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
			"help, it preserves the data directory and clones again. A failure to connect is retried without a limit. " +
			"It first measures how much WAL is lost.",
		when: func(v *View) bool { return v.otherLeads() && v.down() && mustRejoin(v) },
		then: rejoin,
	},
	{
		id: "member.compare",
		doc: "The agent compares the local timeline history with the leader's before it starts PostgreSQL, because " +
			"the two may have diverged.",
		when: mustCompareBeforeStart,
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
			return v.runningFollower() && requested && v.awaitsSyncRemoval(c.RequestedAt)
		},
		then: func(v *View) Plan {
			c, _ := v.command(CommandRestart)
			return v.waitForSyncRemoval("an operator requested a restart", c.RequestedAt)
		},
	},
	{
		id:  "member.restart_command",
		doc: "The agent restarts its running or unresponsive standby at an operator's request.",
		when: func(v *View) bool {
			return v.otherLeads() && v.restartRequested() && v.Local.Role == pgstate.RoleStandby
		},
		then: restartForOperator,
	},
	{
		id: "member.restart_for_settings",
		doc: "PostgreSQL has paused WAL replay because the primary has a higher value for a parameter that requires " +
			"a restart. The agent restarts the standby.",
		when: func(v *View) bool {
			return v.otherLeads() && v.restartForSettingsDue()
		},
		then: func(v *View) Plan {
			return do(
				"WAL replay is paused until a restart because the primary has a higher "+v.Local.InsufficientSettings,
				RestartServer{},
			)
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
		id: "member.announce_copy",
		doc: "The standby has to restart for a logical replication slot, and commits may be waiting for it. It " +
			"announces the restart in its member key, and waits for the primary to remove it from the synchronous set.",
		when: announcesCopy,
		then: func(v *View) Plan {
			return waits("a restart is needed to copy logical replication slots", "removal from the synchronous set")
		},
		steady: true,
	},
	{
		id: "member.copy_slots",
		doc: "The standby lacks a valid copy of a logical replication slot that the leader has. PostgreSQL loads " +
			"such a slot only at startup, so the agent restarts it once. Members restart one after another and, " +
			"with `pgha.keep_slots`, never while that would block commits.",
		when: slotsDue,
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
			return v.otherLeads() && (v.Local.Server != ServerRunning || v.Local.Role == pgstate.RoleUnknown)
		},
		then:   waitForServer,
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
		id: "member.incomplete_record",
		doc: "The upstream's timeline begins at an incomplete WAL record, which would make this standby skip a segment. " +
			"The agent stops the standby, and discards the record before it starts it again (hazard 27).",
		when: func(v *View) bool { return v.otherLeads() && v.mustStopForIncomplete() },
		then: stopForIncomplete,
	},
	{
		id: "member.stray_timeline",
		doc: "The standby does not stream, and may have chosen a timeline that the cluster never had. The agent has " +
			"moved that history file away, and restarts PostgreSQL so that it chooses again.",
		when: func(v *View) bool {
			mayStop := !v.Policy.Pause && v.retryIn(JobStop) == 0
			return v.runningFollower() && v.Local.StrayTarget && !v.Local.Streaming && mayStop
		},
		then: func(v *View) Plan {
			return do("restarting PostgreSQL: it may be waiting for WAL of a stray timeline", StopServer{Fast: true})
		},
	},
	{
		id: "member.unfollow",
		doc: "This standby disconnects from a former leader, which could still send WAL that the new leader lacks. " +
			"It has no upstream until the new leader's address is known (hazard 23).",
		when: func(v *View) bool {
			_, known := v.source()
			return v.runningFollower() && !known && MustUnfollowFirst(*v, "")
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
			return v.runningFollower() && known && v.mustRepoint(src.Name, src.ConnURL)
		},
		then: func(v *View) Plan {
			src, _ := v.source()
			return do("changing the upstream to "+src.Name, Follow{Upstream: src.Name, ConnURL: src.ConnURL})
		},
		steady: true,
	},
	{
		id: "member.restart_to_stream",
		doc: "The standby has replayed its WAL and cannot stream, although its upstream accepts replication connections. " +
			"The agent restarts it at once if an update has replaced the library of the WAL receiver with one that the " +
			"running server cannot load, or if it may be waiting for a timeline that the cluster has abandoned. For an " +
			"unknown cause, it restarts it once, after 90 seconds.",
		when: mustRestartToStream,
		then: restartToStream,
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
			return v.runningFollower() && offered && v.Store.Cluster.Failover.Candidate != v.Self.Name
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
			return v.runningFollower() && !v.Local.Streaming && !v.Self.Tags.NoStream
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
}

// runningFollower reports whether another member leads and the server is running as a standby.
func (v *View) runningFollower() bool { return v.otherLeads() && v.standby() }

// stoppedFollower reports whether another member leads and the server is down.
func (v *View) stoppedFollower() bool { return v.otherLeads() && v.down() }

// mustRepoint reports whether the server should stream from the given upstream but is configured for another.
func (v *View) mustRepoint(name, connURL string) bool {
	return !v.Self.Tags.NoStream && (v.Local.Upstream != name || v.Local.UpstreamConnURL != connURL)
}

// restartForSettingsDue reports whether a standby must be restarted now because its settings are below the primary's.
func (v *View) restartForSettingsDue() bool {
	mayRestart := !v.Policy.Pause && v.retryIn(JobRestart) == 0
	return v.standby() && v.Local.InsufficientSettings != "" && mayRestart
}
