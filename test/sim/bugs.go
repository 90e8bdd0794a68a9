package sim

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Bug identifies a seeded defect, injected into the adapter or into the input of the election rules. Each bug proves
// that an invariant check can fail.
type Bug string

// The seeded bugs. Each is a plausible mistake in implementing the design.
const (
	NoBug                    Bug = ""
	BugNoMargin              Bug = "no margin"               // The fencer's deadline equals the lease expiry.
	BugFencerIgnoresDeadline Bug = "fencer ignores deadline" // The fencer does nothing when the deadline passes.
	BugSentAtReceive         Bug = "sent = receive time"     // A renewal is dated from its response instead of its request.
	BugKeepAliveAlone        Bug = "keep-alive alone"        // A keep-alive is accepted as proof of owning the leader key.
	BugIgnoreTerm            Bug = "ignore the raft term"    // A keep-alive response from a deposed etcd leader is accepted.
	BugAdoptByValue          Bug = "adopt by value"          // A member adopts any leader key that contains its name.
	// A member releases a key as abandoned although it can still adopt it.
	BugReleaseAdoptable Bug = "release of an adoptable key"
	// A deleted leader key is acquired without proof that its lease expired.
	BugAcquireOnDelete Bug = "acquire on delete"
	BugPromoteUnarmed  Bug = "promote unarmed" // Start and promotion proceed without an armed fencer.
	// The fencer does not check the deadline before a promotion or start.
	BugPromoteAfterDeadline Bug = "promote after deadline"
	// The leader lease is dropped and the fencer disarmed before the server is down.
	BugDisarmBeforeDown Bug = "disarm before down"
	// The leader key is released while the server is still stopping.
	BugReleaseRunning Bug = "release while running"
	// The server is considered down as soon as the postmaster exits.
	BugDownAtExit Bug = "down at exit"
	// The key is handed over before the candidate has the shutdown checkpoint.
	BugHandOverEarly    Bug = "hand over early"
	BugUnknownIsFailure Bug = "unknown is failure" // A handover with an unknown outcome is treated as failed.
	// A read determines the outcome of a request that may still be in flight.
	BugReadOutcome Bug = "read the outcome"
	// Equal timeline numbers are assumed to mean equal histories, and none is reserved.
	BugSameTimelineNumber Bug = "same timeline number"
	// Without a leader, a member clones from the first member that responds.
	BugCloneOnGuess Bug = "clone on a guess"
	// A candidate ignores members with more WAL and the leader's last position.
	BugIgnoreOthers Bug = "ignore other candidates"
	// /primary returns 200 until the lease would expire, regardless of later events.
	BugEarlyHealth Bug = "early health"
	BugNeverStart  Bug = "never start" // A server that is down is never restarted.
	// The key moves to a shorter lease, but the fencer keeps the old deadline.
	BugShortLeaseKeepsDeadline Bug = "short lease keeps deadline"
	// A new leader lease is dated from a keep-alive that a deposed etcd leader served.
	BugFreshWithoutTerm Bug = "fresh without term"
	// A bootstrap published with an unknown outcome is treated as failed permanently.
	BugBootstrapUnknown Bug = "bootstrap unknown"
	// After a start request times out, the agent considers the server down.
	BugStaleServer Bug = "stale server"
	// The fencer reports the server as down although a start is pending.
	BugOvertakenStart Bug = "overtaken start"
	// A promotion uses the next timeline number that is free locally.
	BugDuplicateTimelines Bug = "duplicate timelines"
	BugStaleEpoch         Bug = "stale epoch" // The number of an Arm call that timed out is reused.
	// Data is moved away based on a stale watch, before the source responds.
	BugStaleSource Bug = "stale source"
	// The wait after a key deletion uses the current ttl, not the lease's.
	BugShortVacancy Bug = "short vacancy"
	// A starting agent does not check whether its standby is frozen.
	BugForgetFreeze Bug = "forget the freeze"
	// The vote uses the receive LSN before the WAL receiver is proven stopped.
	BugVoteReceiveLSN Bug = "vote with the receive LSN"
	// A new clone inherits the data ID, and thus the vote, of the old data.
	BugKeepDataID Bug = "keep the data ID"
	// A vote withdrawal with an unknown outcome is treated as committed.
	BugThawUnknown      Bug = "unknown thaw"
	BugShowMeansApplied Bug = "SHOW means applied" // A setting is considered applied as soon as SHOW returns it.
	BugPromoteAlone     Bug = "promote alone"      // A server is promoted without synchronous standbys.
	// A setting is considered applied while it is still being changed.
	BugOverlappingSet Bug = "overlapping set"
	// A sync key write with an unknown outcome is treated as failed.
	BugSyncUnknown   Bug = "unknown sync write"
	BugForgetPromise Bug = "forget the promise" // A promise does not survive a restart of the fencer.
	// A restarted agent adopts its lease while an old request may be in flight.
	BugPreviousIncarnation Bug = "previous incarnation"
	// /primary returns 200 although the voters may have replaced this leader.
	BugLate503 Bug = "late 503"
	// The old set is dropped before the new one has all acknowledged commits.
	BugPublishEarly       Bug = "publish early"
	BugLoosenFirst        Bug = "loosen first"              // Commits stop waiting before the sync key forbids a failover.
	BugReplaceUnpublished Bug = "replace before publishing" // Commits wait for new standbys before those are published.
	// A frozen member acquires the key although another vote is ahead of its WAL.
	BugWinnerBehind Bug = "winner behind"
	// The required number of votes is computed from the configuration.
	BugQuorumByConfig Bug = "quorum by configuration"
	// A failsafe set in use is changed, and a round is evaluated against the old set.
	BugFailsafeSetReplaced Bug = "failsafe set replaced"
	// The failsafe set is written during a round or while the lease depends on it.
	BugFailsafeSetInUse Bug = "failsafe set in use"
	BugKeepClaim        Bug = "keep the claim"           // An unused bootstrap claim is never released.
	BugFullFreeze       Bug = "freeze on a full disk"    // A freeze takes effect although it could not be recorded.
	BugNewerUnreadable  Bug = "newer version unreadable" // Values written by a newer version are decoded as empty.
	// After Arm times out, the fencer is assumed armed and gets no further updates.
	BugLateArm Bug = "late arm"
	// A candidate does not wait for a member with more WAL that is eligible soon.
	BugIgnorePending Bug = "ignore pending candidate"
	// A standby keeps its old upstream until it can follow the new leader.
	BugLingeringStream Bug = "lingering stream"
	// Any WAL receiver that uses a member's name is counted as that member.
	BugUnknownStandby Bug = "unknown standby counts"
	// A renamed agent does not recognize its leader key, yet keeps it alive.
	BugPreviousName Bug = "key with previous name"
	// A member leads with a key that predates a rollback of the store.
	BugOldKey Bug = "key from before rollback"
	// A former primary serves WAL before its history was compared with the leader's.
	BugServesUncheckedWAL Bug = "serves unchecked WAL"
	// A stopping leader releases its key before its successor has all WAL.
	BugReleaseEarly Bug = "release early"
	// A member outside the failsafe set, on which the last leader relies, becomes leader.
	BugOutsider Bug = "outsider"
	// The leader of a standby cluster acts as if the cluster were a normal one.
	BugPromoteStandby Bug = "promote a standby cluster"
	// The cluster is demoted without checking that the remote cluster has all WAL.
	BugUncheckedDemotion Bug = "unchecked demotion"
	// A leader recreates a logical slot that the previous leader had.
	BugSlotRecreated Bug = "slot recreated"
	// A standby advances its copy of a logical slot to the end of its WAL.
	BugSlotAhead Bug = "slot advanced too far"
	// An accepted restore keeps the voters, which have the discarded history.
	BugOldVotersSurvive Bug = "old voters survive a restore"
	// Members of the old version do not recognize the commit of an upgrade.
	BugUpgradeUnnoticed Bug = "old version leads after an upgrade"
	// A standby reuses its files regardless of where it stopped.
	BugReuseUnproven Bug = "files reused without the shutdown checkpoint"
	// The kept standby is treated like any outdated one.
	BugKeptReplaced Bug = "kept standby is replaced"
	// The kept standby takes a request to prepare a revert as the consent to discard commits.
	BugRevertUnaccepted Bug = "revert without consent"
	// Members on a timeline that a restore has discarded stay eligible.
	BugNoTimelineFloor Bug = "no timeline floor"
	// /primary returns 200 before the standbys have confirmed a new primary's WAL.
	BugUnconfirmed Bug = "unconfirmed rows"
	// The last leader does not compare its WAL with that of its voters.
	BugTrustLastLeader Bug = "last leader is trusted"
	// The vote of a restarted standby counts like any other.
	BugTrustRestarted Bug = "restarted voter is trusted"
	// The last leader waits for an absent voter only if it has evidence of lost WAL.
	BugWaitOnlyOnEvidence Bug = "wait only on evidence"
)

func (w *World) bug(b Bug) bool { return w.cfg.Bug == b }

// injectView alters the input of the election rules according to the seeded bug.
func (a *agent) injectView(v *election.View) {
	c := &v.Store.Cluster
	switch a.w.cfg.Bug {
	case BugAcquireOnDelete:
		if gap := &v.Store.Vacancy; gap.Since != 0 {
			gap.LeaseExpired, gap.Lease = pgstate.Yes, max(gap.Lease, 1)
		}
	case BugFailsafeSetReplaced, BugFailsafeSetInUse:
		v.Failsafe.InFlight, v.Failsafe.FencerUnconfirmed = false, false
		v.LeaderLease.Sent = max(v.LeaderLease.Sent, v.LeaderLease.Promised)
	case BugPromoteStandby:
		v.Policy.StandbyCluster = v.Policy.StandbyCluster && c.Initialize.State != election.BootstrapDone
	case BugSlotRecreated:
		v.Local.SlotsMissed = nil
	case BugNoTimelineFloor:
		if v.Local.Restore.ID == 0 {
			c.Restore.Floor = 0
		}
	case BugUpgradeUnnoticed:
		if c.Outdates(v.Local.SystemID) {
			c.Upgrade.Phase, c.Initialize.SystemID = election.UpgradeFailed, v.Local.SystemID
		}
	case BugReuseUnproven:
		if c.Outdates(v.Local.SystemID) {
			v.Local.Checkpoint, v.Local.CleanShutdown = c.Upgrade.Checkpoint, pgstate.Yes
		}
	case BugKeptReplaced:
		if v.DataKept() {
			c.Upgrade.Kept = ""
		}
	case BugRevertUnaccepted:
		if c.Upgrade.Revert != "" {
			c.Upgrade.Revert = election.RevertAccepted
		}
	case BugTrustLastLeader:
		trustLastLeader(v)
	case BugWaitOnlyOnEvidence:
		skipWaitForVoters(v)
	case BugTrustRestarted:
		v.Local.Restarted = false
	case BugOldKey:
		v.Store.Rollback = election.Rollback{}
	case BugShortVacancy:
		c.LeaderEpoch.TTL = 0
	case BugOverlappingSet:
		v.Local.Sync.Known, v.Local.Sync.Applied = a.Local.Sync.Known, a.Local.Sync.Applied
	case BugNewerUnreadable:
		a.w.dropNewer(c)
	case BugIgnorePending, BugLingeringStream: // otherwise the awaited member would lead, and its WAL would be valid
		v.Probes.Responses = slices.Clone(v.Probes.Responses)
		for i := range v.Probes.Responses {
			v.Probes.Responses[i].Pending = election.PendingCandidate{}
		}
	case BugOutsider: // accept a token that was written on another node
		if v.Local.Role == pgstate.RoleStandby && !v.LeaderLease.Held() {
			v.Fencer.Revision, v.Fencer.Lease = c.LeaderEpoch.ModRevision, c.LeaderEpoch.Lease
		}
	case BugIgnoreOthers:
		c.Status.Optime = 0
		for i := range v.Probes.Responses {
			v.Probes.Responses[i].Responded = false
		}
	case BugForgetFreeze:
		c.Votes = slices.DeleteFunc(slices.Clone(c.Votes), func(o election.Vote) bool {
			return o.Name == v.Self.Name && !v.Local.Freeze.Recorded
		})
	case BugQuorumByConfig:
		c.Sync.QuorumConfig = byConfiguration(v.Policy.Sync, c.Sync.QuorumConfig)
	}
}

// byConfiguration returns a copy of e whose quorums are recomputed from the policy p.
func byConfiguration(p election.SyncPolicy, e *election.QuorumConfig) *election.QuorumConfig {
	if e == nil {
		return nil
	}
	altered := *e
	altered.Sets = slices.Clone(e.Sets)
	for i, s := range e.Sets {
		wait := min(max(p.Nodes, 1), len(s.Voters))
		if p.Mode == election.SyncOn {
			wait = len(s.Voters)
		}
		altered.Sets[i].Quorum = len(s.Voters) - wait + 1
	}
	return &altered
}

// injectPlan alters the plan according to the seeded bug.
func (a *agent) injectPlan(v *election.View, p *election.Plan) {
	idle, leader := v.Job.Kind == election.JobNone, v.Store.Cluster.Leader
	switch a.w.cfg.Bug {
	case BugAdoptByValue:
		if !v.LeaderLease.Held() && leader.Present && leader.Name == v.Self.Name && idle && a.Lease.ID != 0 {
			a.Won(election.LeaderLease{Revision: leader.ModRevision, Lease: leader.Lease, Sent: a.now(), TTL: a.Policy.TTL},
				false)
		}
	case BugReleaseAdoptable:
		if !v.LeaderLease.Held() && leader.Present && leader.Lease == v.Fencer.Lease {
			txn, _ := dcs.ForAction(v, election.ReleaseAbandonedKey{Key: leader})
			a.applyAsync(txn)
		}
	case BugCloneOnGuess:
		i := slices.IndexFunc(v.Probes.Responses, func(o election.Probe) bool { return o.Responded })
		if i >= 0 && !leader.Present && idle && v.Local.Data == election.DataCluster && !v.LeaderLease.Held() &&
			v.Store.Cluster.Initialize.State == election.BootstrapDone {
			a.spawn(func(*task) { _ = adapter{a}.Clone(a.ctx(), v, election.Clone{Source: v.Probes.Responses[i].Name}) })
		}
	case BugNeverStart:
		p.Actions = slices.DeleteFunc(p.Actions, func(act election.Action) bool {
			_, standby := act.(election.StartStandby)
			_, primary := act.(election.StartPrimary)
			return standby || primary
		})
	case BugWinnerBehind:
		if v.Local.Freeze.Proven && !v.LeaderLease.Held() &&
			(p.Rule == "freeze.wait_votes" || p.Rule == "freeze.yield" || p.Rule == "race.wait_votes") {
			if act, ok := anyWinner(v, a.Lease.ID); ok {
				p.Actions = []election.Action{act}
			}
		}
	case BugFailsafeSetInUse, BugFailsafeSetReplaced:
		for _, act := range p.Actions {
			if write, ok := act.(election.WriteFailsafe); ok {
				a.applyAsync(dcs.WriteFailsafe(v.LeaderLease.Revision, v.Store.Cluster.FailsafeRev, write.Members))
				p.Actions = nil
			}
		}
	default:
		for i, act := range p.Actions {
			p.Actions[i] = a.injectAction(v, act)
		}
	}
}

// injectAction adds a side effect to an action, or returns a replacement for it.
func (a *agent) injectAction(v *election.View, act election.Action) election.Action {
	w := a.w
	switch act := act.(type) {
	case election.Demote:
		if armed := a.Armed; w.bug(BugDisarmBeforeDown) && v.LeaderLease.Held() {
			a.Drop(false)
			a.spawn(func(*task) { _ = fencerClient{a}.Disarm(a.ctx(), armed) })
		}
	case election.StopServer:
		if w.bug(BugReleaseRunning) && act.ReleaseAfter {
			a.applyAsync(dcs.ReleaseLeader(v.LeaderLease.Revision, election.Release{Name: a.n.name}, nil))
		}
	case election.AcquireLeader:
		if old := v.Store.Cluster.Sync.QuorumConfig; w.bug(BugOldVotersSurvive) && act.Restore != nil && old != nil {
			act.Sync.QuorumConfig.Sets = old.Sets
		}
	case election.WriteSync:
		return w.injectWrite(v, act)
	}
	return act
}

func (a *agent) applyAsync(txn dcs.Txn) {
	a.spawn(func(*task) { _, _ = a.store.Apply(a.ctx(), txn) })
}

// injectWrite replaces one step of a change of the synchronous set.
func (w *World) injectWrite(v *election.View, write election.WriteSync) election.Action {
	e := write.State.QuorumConfig
	switch {
	case e == nil:
	case w.bug(BugPublishEarly) && len(e.Sets) > 1:
		next := *e
		next.Sets = e.Sets[len(e.Sets)-1:]
		write.State.QuorumConfig = &next
	case w.bug(BugLoosenFirst) && len(e.Sets) == 0 && v.Local.Sync.Setting.Wait > 0:
		return election.SetSync{}
	case w.bug(BugReplaceUnpublished) && len(e.Sets) > 1:
		last := e.Sets[len(e.Sets)-1]
		return election.SetSync{Setting: pgstate.SyncSetting{
			Any:  v.Policy.Sync.Mode == election.SyncQuorum,
			Wait: last.Wait, Names: last.Names(),
		}}
	}
	return write
}

// anyWinner returns a quorum failover for any member that has enough votes, regardless of their WAL positions.
func anyWinner(v *election.View, lease election.LeaseID) (election.QuorumFailover, bool) {
	votes := v.CountVotes()
	e, ok := v.VotingQuorumConfig()
	if !ok || lease == 0 || !e.Satisfied(votes) ||
		!slices.ContainsFunc(votes, func(o election.Vote) bool { return o.Name == v.Self.Name }) {
		return election.QuorumFailover{}, false
	}
	c := &v.Store.Cluster
	leaderEpoch := election.LeaderEpoch{
		Epoch: c.LeaderEpoch.Epoch + 1, Holder: v.Self.Name, ParentTimeline: v.Local.Timeline,
		NextTimeline: max(c.LeaderEpoch.NextTimeline, v.Local.Timeline) + 1, LSN: v.Local.LSN, Lease: lease,
	}
	next := election.QuorumConfig{Epoch: leaderEpoch.Epoch, LeaderData: v.Local.DataID}
	return election.QuorumFailover{
		LeaderEpoch: leaderEpoch, Over: c.Leader.ModRevision, Votes: votes,
		Sync: election.SyncState{Leader: v.Self.Name, QuorumConfig: &next},
	}, true
}
