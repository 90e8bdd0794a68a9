package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Quorum failover. A standby that has lost its leader records that it no longer follows it, stops its WAL receiver and
// restore_command, and publishes the end of its WAL as a vote.

// Frozen is the end of the WAL of a frozen server. It is valid for one server run.
type Frozen struct {
	Timeline pgstate.Timeline
	LSN      pgstate.LSN
	// Since is the start time of that server run.
	Since time.Time
}

// Freezing is the durable record of a freeze.
type Freezing struct {
	Epoch          uint64
	LeaderRevision int64
	Leader         string
	Since          election.Instant
	Abandoned      int
}

// voter maintains Facts.Freeze and this member's vote.
type voter struct {
	*shared
	steps     *stepRunner
	storeView *storeView
	observer  *observer
	files     *configFiles
}

// freeze persists that this member no longer follows the holder of a leader key, stops the WAL receiver and
// restore_command, and proves that they have stopped. The end of the WAL can then be used in a vote.
func (vt *voter) freeze(ctx context.Context, act election.FreezeServer) error {
	vt.files.writing.Lock()
	defer vt.files.writing.Unlock()
	rec, again := vt.beginFreeze(act)
	began := vt.rt.Now()
	frozen, recorded, err := vt.server.Freeze(ctx, rec)
	vt.recordFreeze(rec, began, frozen, recorded, err)
	if recorded && !again {
		vt.Count.Freezes.Add(1)
	}
	if err != nil {
		return fmt.Errorf("could not stop WAL replication for the failover vote: %w", err)
	}
	vt.storeView.logLeaderLoss(act.LeaderRevision,
		"leader is unreachable: stopped receiving WAL (frozen) in order to vote for a failover",
		"leader has shut down: stopped receiving WAL (frozen) in order to vote for its successor",
		zap.String("leader", act.Leader),
		zap.Int64("leader_revision", act.LeaderRevision),
		zap.Uint32("timeline", uint32(frozen.Timeline)),
		zap.Stringer("lsn", frozen.LSN),
	)
	vt.Wake() // the vote needs only the proof
	vt.observer.observeNow(ctx)
	return nil
}

// beginFreeze returns the record to persist, and whether this member is already frozen against the same leader key.
func (vt *voter) beginFreeze(act election.FreezeServer) (rec Freezing, again bool) {
	rec = Freezing{Epoch: act.Epoch, LeaderRevision: act.LeaderRevision, Leader: act.Leader}
	again = vt.facts.freeze.Recorded && vt.facts.freeze.LeaderRevision == act.LeaderRevision
	next := vt.facts.freeze
	next.Record(act.Epoch, act.LeaderRevision, vt.rt.Now())
	rec.Since = next.Since
	rec.Abandoned = next.Abandoned
	vt.facts.Upstream = Upstream{} // the files name no upstream from here on
	return rec, again
}

func (vt *voter) recordFreeze(rec Freezing, began election.Instant, frozen Frozen, recorded bool, err error) {
	if vt.rt.Now()-began >= freezeTimeout/2 {
		// The attempt was waiting, typically for replay. A growing backoff would only delay the vote.
		vt.steps.freeze.failures = 0
	}
	if recorded {
		vt.facts.freeze.Record(rec.Epoch, rec.LeaderRevision, rec.Since)
	}
	if err == nil {
		vt.facts.freeze.Proven = true
		vt.facts.freeze.Timeline = frozen.Timeline
		vt.facts.freeze.LSN = frozen.LSN
		vt.observer.frozenSince = frozen.Since
	}
}

// castVote publishes the end of the frozen WAL. An unknown outcome needs no handling: the freeze lasts until the vote
// is seen or known to be withdrawn.
func (vt *voter) castVote(v *election.View, vote election.Vote) {
	what := fmt.Sprintf("against %d at %s, restarted %t", vote.LeaderRevision, vote.LSN, vote.Restarted)
	if vt.steps.written(&vt.steps.vote, what, v.Store.Cluster.Revision) {
		return
	}
	c := v.Store.Cluster
	vt.steps.once(&vt.steps.vote, StoreTimeout, func(ctx context.Context) error {
		before := vt.facts.freeze.VoteSent // an earlier vote may be in flight
		if !vt.facts.freeze.SendVote(vote) {
			return nil // the freeze no longer permits it
		}
		count := vt.facts.freeze.Votes
		err := vt.steps.write(ctx, &vt.steps.vote, what, dcs.CastVote(c, vote))
		if !before && (errors.Is(err, errChanged) || errors.Is(err, dcs.ErrUnavailable)) {
			vt.facts.freeze.VotesEnded(count)
		}
		if err != nil {
			return fmt.Errorf("could not cast the failover vote: %w", err)
		}
		vt.Count.Votes.Add(1)
		vt.storeView.logLeaderLoss(vote.LeaderRevision, "voted for a quorum failover",
			"voted for the successor of a leader that has shut down",
			zap.Int64("leader_revision", vote.LeaderRevision), zap.Uint64("epoch", vote.Epoch),
			zap.Uint32("timeline", uint32(vote.Timeline)), zap.Stringer("lsn", vote.LSN))
		return nil
	})
}

// withdrawVote empties this member's vote key. A vote counts as withdrawn only after that write is confirmed, because a
// vote still in flight can then no longer be applied.
func (vt *voter) withdrawVote(v *election.View, act election.WithdrawVote) {
	what := fmt.Sprintf("withdrawn %d", act.Revision)
	if vt.steps.written(&vt.steps.vote, what, v.Store.Cluster.Revision) {
		return
	}
	vt.steps.once(&vt.steps.vote, StoreTimeout, func(ctx context.Context) error {
		count := vt.facts.freeze.Votes
		err := vt.steps.write(ctx, &vt.steps.vote, what, dcs.WithdrawVote(vt.name, act.Revision, act.LeaderRevision))
		if err != nil {
			return fmt.Errorf("could not withdraw the failover vote: %w", err)
		}
		vt.facts.freeze.VotesEnded(count)
		vt.log.Info("failover vote withdrawn", zap.Int64("leader_revision", act.LeaderRevision))
		return nil
	})
}

// voidVote makes sure that no earlier vote of this member can still be applied. It runs before the data directory is
// replaced, and before following an upstream when the record of earlier votes was lost. Such a vote would count for
// data that no longer exists, while the new data acknowledges commits under the same name (hazard 9 in
// docs/development/proofs.md). Only a confirmed write is sufficient.
func (vt *voter) voidVote(ctx context.Context, replaced bool) error {
	if !vt.facts.Known.Cluster.Sync.Active() || !replaced && vt.facts.noVote {
		return nil
	}
	count := vt.facts.freeze.Votes
	ctx, cancel := vt.rt.WithTimeout(ctx, 2*StoreTimeout)
	defer cancel()
	seen, err := vt.store.Load(ctx)
	if err != nil {
		return fmt.Errorf("could not invalidate this member's earlier failover vote: %w", err)
	}
	vote, _ := seen.Vote(vt.name)
	res, err := vt.store.Apply(ctx, dcs.WithdrawVote(vt.name, vote.ModRevision, 0))
	if err == nil && !res.Done {
		err = errChanged
	}
	if err != nil {
		return fmt.Errorf("could not invalidate this member's earlier failover vote: %w", err)
	}
	vt.Count.Writes.Add(1)
	vt.facts.noVote = true
	vt.facts.freeze.VotesEnded(count)
	return nil
}

// thaw ends a freeze that did not lead to a failover. A vote that was sent must be known to be withdrawn.
func (vt *voter) thaw(ctx context.Context, why string) error {
	vt.files.writing.Lock()
	defer vt.files.writing.Unlock()
	before := vt.facts.freeze
	thawed := vt.facts.freeze.Thaw(vt.rt.Now())
	switch {
	case !before.Recorded:
		return nil
	case !thawed:
		return errors.New("cannot resume replication yet: the withdrawal of the failover vote is not confirmed")
	}
	if err := vt.server.Unfreeze(); err != nil {
		vt.facts.freeze = before
		return fmt.Errorf("could not resume replication after the freeze: %w", err)
	}
	vt.Count.AbandonedFreezes.Add(1)
	vt.log.Warn(
		"failover did not take place; resuming replication",
		zap.String("why", why),
		zap.Duration("frozen_for", vt.rt.Now()-before.Since),
		zap.Int("fruitless", before.Abandoned+1),
	)
	vt.observer.observeNow(ctx)
	return nil
}

// endFreeze re-enables restore_command once this member streams from the new leader on its timeline. Earlier, it could
// restore WAL that the old leader archived after the histories diverged (hazard 17 in docs/development/proofs.md).
func (vt *voter) endFreeze(v *election.View) {
	if v.Local.Freeze.Recorded && election.LeadsRunning(v) {
		// The record comes from a freeze that completed after this member became the leader.
		vt.facts.freeze.Release(v.LeaderLease.Revision)
	}
	if z := v.Local.Freeze; !z.RestoreOff || z.Recorded || !election.MayRestore(v) {
		return
	}
	vt.steps.onceHolding(&vt.steps.freeze, &vt.steps.endFreeze, FencerTimeout, func(context.Context) error {
		vt.files.writing.Lock()
		defer vt.files.writing.Unlock()
		if !vt.facts.freeze.RestoreOff || vt.facts.freeze.Recorded {
			return nil // a newer freeze has written its own record
		}
		if err := vt.server.Unfreeze(); err != nil {
			return fmt.Errorf("could not re-enable restore_command after the failover: %w", err)
		}
		vt.facts.freeze = election.Freeze{Votes: vt.facts.freeze.Votes}
		vt.facts.InvalidateConfig() // rewrite the files with restore_command
		return nil
	})
}
