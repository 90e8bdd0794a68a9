package model

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Bug is a seeded defect in a plan, a transaction, the agent or its environment. Each bug proves that an invariant
// check can fail. The B-numbers refer to the list of bugs that the model checker must find.
type Bug uint8

// The seeded bugs.
const (
	NoBug Bug = iota
	// BugVotesNotCompared makes a quorum failover skip the comparison of the votes that it counts (B1).
	BugVotesNotCompared
	// BugUnfreezeOnRestart makes a restarted agent forget that its server is frozen (B2).
	BugUnfreezeOnRestart
	// BugNoBarrier publishes a new quorum configuration before its voters have the old commits (B3).
	BugNoBarrier
	// BugNoWaitAtPromotion promotes a server without synchronous standbys (B4).
	BugNoWaitAtPromotion
	// BugKeepAliveAlone accepts a live lease as proof of owning the leader key (B5).
	BugKeepAliveAlone
	// BugAcquireOnDelete acquires a deleted key without confirming that its lease has expired (B6).
	BugAcquireOnDelete
	// BugSentAtReceive dates a renewal from its response instead of its request (B7).
	BugSentAtReceive
	// BugDownEarly considers a server down as soon as its postmaster exits (B8).
	BugDownEarly
	// BugAdoptByValue adopts any leader key that contains the member's name (B9).
	BugAdoptByValue
	// BugReleaseByName releases any leader key that contains the member's name as abandoned.
	BugReleaseByName
	// BugVoteAfterRestart casts a vote before all local WAL is replayed (B10).
	BugVoteAfterRestart
	// BugVoteBeforeStopped casts a vote while the WAL receiver is still running (B10).
	BugVoteBeforeStopped
	// BugSameData gives a new clone the data ID of the directory that it replaces (B11).
	BugSameData
	// BugDuplicateTimelines promotes to the next free timeline and ignores the reservation (B12).
	BugDuplicateTimelines
	// BugSameNumber assumes that equal timeline numbers mean equal histories (B12).
	BugSameNumber
	// BugLoosenFirst relaxes the setting before the quorum configuration allows it (B13).
	BugLoosenFirst
	// BugWrittenIsApplied considers a setting applied as soon as it is written (B13).
	BugWrittenIsApplied
	// BugOneStep replaces the synchronous set in one step (B14).
	BugOneStep
	// BugPromoteLate promotes without an armed fencer (B15).
	BugPromoteLate
	// BugDisarmEarly disarms the fencer before the server is down (B15).
	BugDisarmEarly
	// BugFencerIgnoresDeadline makes the fencer do nothing when the deadline passes (B15).
	BugFencerIgnoresDeadline
	// BugPromiseForgotten loses a promise when the agent restarts (B16).
	BugPromiseForgotten
	// BugRestoreEarly re-enables archive recovery before the member streams from the new leader (B19).
	BugRestoreEarly
	// BugHandOverEarly hands the key over before the candidate has all WAL (B17).
	BugHandOverEarly
	// BugWinnerBehind lets a member with a higher priority win although a counted vote is ahead of it (B18).
	BugWinnerBehind
	// BugQuorumByConfig computes the quorum from the configuration (B20).
	BugQuorumByConfig
	// BugUnknownThaws thaws after a withdrawal with an unknown outcome (B21).
	BugUnknownThaws
	// BugUnknownFails treats a handover with an unknown outcome as failed (B21).
	BugUnknownFails
	// BugTimeOnly fails over by lease expiry in a synchronous mode, although the primary's clock may have stopped
	// (B22).
	BugTimeOnly
	// BugSetWhileWriting changes the setting while a write of the quorum configuration is in flight (B13, B21).
	BugSetWhileWriting
	// BugTokenProven adopts the leader lease after an agent restart without rewriting the key, so that requests of the
	// previous incarnation can still commit (B17, B21).
	BugTokenProven
	// BugCloneKeepsVote replaces a data directory while its vote is active or in flight (B11).
	BugCloneKeepsVote
	// BugOldBarrier forgets the data IDs for which the barrier was verified (B11, B14).
	BugOldBarrier
	// BugNeverThaw never ends an abandoned freeze. It violates liveness, not safety.
	BugNeverThaw
	// BugVotesOverlap casts a vote while the withdrawal of an older vote is in flight (B1, B21).
	BugVotesOverlap
	// BugSettingsOverlap publishes the quorum configuration while a change of the setting is pending (B13).
	BugSettingsOverlap
	// BugReleaseForgotten forgets a release that is in flight when the leader lease is dropped (B21).
	BugReleaseForgotten
	// BugPromiseRacing makes a promise while the member's own acquisition may still succeed (B16).
	BugPromiseRacing
	// BugPromiseAndRace extends BugPromiseRacing: the acquisition also does not compare the leader epoch (B16).
	BugPromiseAndRace
	// BugStaleLease hands the key to a lease that the candidate no longer renews. The candidate adopts the key by value
	// and uses the expiry of its new lease (B17).
	BugStaleLease
	// BugTakesBack makes a leader reclaim the key by value after a handover with an unknown outcome (B17).
	BugTakesBack
	// BugIgnoreHeartbeats makes voters freeze against a responsive leader. This is safe, but the leader changes
	// forever.
	BugIgnoreHeartbeats
	// BugFrozenVoterConfirms lets the heartbeats of a member that has voted count for the old leader.
	BugFrozenVoterConfirms
	// BugTrustLastLeader lets the last leader acquire the key without comparing its WAL with that of its voters.
	BugTrustLastLeader
	// BugTrustRestarted counts the vote of a restarted standby like any other.
	BugTrustRestarted
	// BugWaitOnlyOnEvidence lets the last leader acquire the key if no voter that responds has more WAL.
	BugWaitOnlyOnEvidence
	lastBug
)

// injectView alters the input of the election rules according to the seeded bug.
func (w *world) injectView(v *election.View) {
	c := &v.Store.Cluster
	switch w.cfg.Bug {
	case BugVoteAfterRestart:
		if v.Local.Freeze.Recorded && v.Local.Freeze.Proven {
			v.Local.Freeze.LSN, v.Local.Freeze.Timeline = v.Local.LSN, v.Local.Timeline
		}
	case BugUnfreezeOnRestart:
		c.Votes = slices.DeleteFunc(slices.Clone(c.Votes), func(o election.Vote) bool {
			return o.Name == v.Self.Name && !v.Local.Freeze.Recorded
		})
	case BugWinnerBehind:
		for n := range c.Votes {
			if f := v.Local.Freeze; f.Recorded && c.Votes[n].LSN > f.LSN {
				c.Votes[n].LSN = f.LSN
			}
		}
	case BugQuorumByConfig:
		if e := c.Sync.QuorumConfig; e != nil && c.Sync.Leader != v.Self.Name {
			for n := range e.Sets {
				e.Sets[n].Quorum = 1
			}
		}
	case BugTrustLastLeader:
		if c.Sync.Leader == v.Self.Name {
			c.Votes = nil
			for n := range v.Probes.Responses {
				v.Probes.Responses[n].LSN = min(v.Probes.Responses[n].LSN, v.Local.LSN)
			}
		}
	case BugWaitOnlyOnEvidence:
		if c.Sync.Leader == v.Self.Name {
			v.Local.Since = worldNow - v.Policy.TTL
		}
	case BugTrustRestarted:
		v.Local.Restarted = false
	case BugOldBarrier:
		v.Local.Sync.DataIDs = nil
	case BugStaleLease:
		leasesByName(v)
	case BugIgnoreHeartbeats:
		if v.LeaderHeartbeat.Missed == 0 {
			v.LeaderHeartbeat.LastResponseAt, v.LeaderHeartbeat.Missed = worldNow-10*time.Second, 10
		}
	case BugTimeOnly:
		v.Policy.Sync.TimeOnly = true
	default: // injected elsewhere
	}
}

// leasesByName pretends that every key with a member's name is attached to that member's current lease.
func leasesByName(v *election.View) {
	c := &v.Store.Cluster
	if c.Leader.Name == v.Self.Name {
		c.Leader.Lease = v.Lease
	}
	for n := range c.Members {
		if o, ok := c.Offer(c.Members[n].Name); ok {
			c.Members[n].Lease = o.Lease
		}
	}
}

// injectPlan alters the plan according to the seeded bug.
func (w *world) injectPlan(v *election.View, p *election.Plan) {
	for n, a := range p.Actions {
		switch a := a.(type) {
		case election.QuorumFailover:
			if e := a.Sync.QuorumConfig; w.cfg.Bug == BugNoBarrier && e != nil {
				a.Sync.QuorumConfig = &election.QuorumConfig{
					Epoch: e.Epoch, LeaderData: e.LeaderData,
					Sets: []election.VoterSet{
						withoutLeader(e.Sets[len(e.Sets)-1], v.Store.Cluster.Sync.Leader),
					},
				}
				p.Actions[n] = a
			}
		case election.WriteSync:
			w.injectWriteSync(p, n, a)
		default: // unchanged
		}
	}
}

// withoutLeader returns the set without the failed former leader.
func withoutLeader(set election.VoterSet, former string) election.VoterSet {
	set.Voters = slices.DeleteFunc(slices.Clone(set.Voters), func(o pgstate.Voter) bool { return o.Name == former })
	set.Wait = min(set.Wait, len(set.Voters))
	set.Quorum = len(set.Voters) - set.Wait + 1
	return set
}

func (w *world) injectWriteSync(p *election.Plan, n int, a election.WriteSync) {
	e := a.State.QuorumConfig
	switch {
	case e == nil:
	case w.cfg.Bug == BugLoosenFirst && len(e.Sets) == 0:
		p.Actions[n] = election.SetSync{}
	case w.cfg.Bug == BugOneStep && len(e.Sets) > 1:
		a.State.QuorumConfig = &election.QuorumConfig{
			Epoch: e.Epoch, LeaderData: e.LeaderData,
			Sets: e.Sets[len(e.Sets)-1:],
		}
		p.Actions[n] = a
	}
}

// injectTxn alters a transaction according to the seeded bug.
func (w *world) injectTxn(t *transaction) {
	var skip []string // prefixes of keys that are not compared
	switch {
	case w.cfg.Bug == BugVotesNotCompared && t.kind == txnQuorumFailover:
		skip = []string{dcs.PrefixVote}
	case w.cfg.Bug == BugPromiseAndRace && t.kind == txnAcquire:
		skip = []string{dcs.KeyEpoch, dcs.KeySync, dcs.KeyFailsafe}
	case w.cfg.Bug == BugStaleLease && t.kind == txnHandOver:
		skip = []string{dcs.PrefixOffer}
	default:
		return
	}
	t.txn.If = slices.DeleteFunc(slices.Clone(t.txn.If), func(c dcs.Cmp) bool {
		return slices.ContainsFunc(skip, func(p string) bool { return strings.HasPrefix(c.Key, p) })
	})
}
