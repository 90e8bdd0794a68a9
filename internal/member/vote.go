package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Quorum failover. A standby that has lost its leader records that it no longer follows it, stops its WAL receiver and
// restore_command, and publishes the end of its WAL as a vote.

// Frozen is the end of the WAL of a frozen server. It is valid for one server run.
type Frozen struct {
	Timeline election.Timeline
	LSN      election.LSN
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

// freeze persists that this member no longer follows the holder of a leader key, stops the WAL receiver and
// restore_command, and proves that they have stopped. The end of the WAL can then be used in a vote.
func (m *Member) freeze(ctx context.Context, act election.FreezeServer) error {
	m.files.Lock()
	defer m.files.Unlock()
	rec := Freezing{Epoch: act.Epoch, LeaderRevision: act.LeaderRevision, Leader: act.Leader}
	again := false
	m.With(func() {
		again = m.Freeze.Recorded && m.Freeze.LeaderRevision == act.LeaderRevision
		next := m.Freeze
		next.Record(act.Epoch, act.LeaderRevision, m.rt.Now())
		rec.Since, rec.Abandoned = next.Since, next.Abandoned
		m.Upstream = Upstream{} // the files name no upstream from here on
	})
	began := m.rt.Now()
	frozen, recorded, err := m.server.Freeze(ctx, rec)
	m.With(func() {
		if m.rt.Now()-began >= freezeTimeout/2 {
			// The attempt was waiting, typically for replay. A growing backoff would only delay the vote.
			m.steps.freeze.failures = 0
		}
		if recorded {
			m.Freeze.Record(rec.Epoch, rec.LeaderRevision, rec.Since)
		}
		if err == nil {
			m.Freeze.Proven, m.Freeze.Timeline, m.Freeze.LSN = true, frozen.Timeline, frozen.LSN
			m.observer.frozenSince = frozen.Since
		}
	})
	if recorded && !again {
		m.Count.Freezes.Add(1)
	}
	if err != nil {
		return fmt.Errorf("could not stop WAL replication for the failover vote: %w", err)
	}
	m.logLeaderLoss(act.LeaderRevision,
		"leader is unreachable: stopped receiving WAL (frozen) in order to vote for a failover",
		"leader has shut down: stopped receiving WAL (frozen) in order to vote for its successor",
		zap.String("leader", act.Leader),
		zap.Int64("leader_revision", act.LeaderRevision),
		zap.Uint32("timeline", uint32(frozen.Timeline)),
		zap.Stringer("lsn", frozen.LSN),
	)
	m.Wake() // the vote needs only the proof
	m.ObserveNow(ctx)
	return nil
}

// logLeaderLoss logs the warning failure, or the informational message planned if the leader has shut down cleanly.
func (m *Member) logLeaderLoss(leaderRevision int64, failure, planned string, fields ...zap.Field) {
	clean := false
	m.With(func() { clean = m.Known.Cluster.ShutDownCleanly(leaderRevision) })
	if clean {
		m.log.Info(planned, fields...)
	} else {
		m.log.Warn(failure, fields...)
	}
}

// castVote publishes the end of the frozen WAL. An unknown outcome needs no handling: the freeze lasts until the vote
// is seen or known to be withdrawn.
func (m *Member) castVote(v *election.View, vote election.Vote) {
	what := fmt.Sprintf("against %d at %s", vote.LeaderRevision, vote.LSN)
	if m.written(&m.steps.vote, what, v.Store.Cluster.Revision) {
		return
	}
	c := v.Store.Cluster
	m.Once(&m.steps.vote, StoreTimeout, func(ctx context.Context) error {
		frozen, before, count := false, false, uint64(0)
		m.With(func() {
			before = m.Freeze.VoteSent
			frozen = m.Freeze.SendVote(vote)
			count = m.Freeze.Votes
		})
		if !frozen {
			return nil
		}
		err := m.write(ctx, &m.steps.vote, what, dcs.CastVote(c, vote))
		if !before && (errors.Is(err, errChanged) || errors.Is(err, dcs.ErrUnavailable)) {
			m.With(func() { m.Freeze.VotesEnded(count) })
		}
		if err != nil {
			return fmt.Errorf("could not cast the failover vote: %w", err)
		}
		m.Count.Votes.Add(1)
		m.logLeaderLoss(vote.LeaderRevision, "voted for a quorum failover", "voted for the successor of a leader that has shut down",
			zap.Int64("leader_revision", vote.LeaderRevision), zap.Uint64("epoch", vote.Epoch),
			zap.Uint32("timeline", uint32(vote.Timeline)), zap.Stringer("lsn", vote.LSN))
		return nil
	})
}

// withdrawVote empties this member's vote key. A vote counts as withdrawn only after that write is confirmed, because a
// vote still in flight can then no longer be applied.
func (m *Member) withdrawVote(v *election.View, act election.WithdrawVote) {
	what := fmt.Sprintf("withdrawn %d", act.Revision)
	if m.written(&m.steps.vote, what, v.Store.Cluster.Revision) {
		return
	}
	m.Once(&m.steps.vote, StoreTimeout, func(ctx context.Context) error {
		count := uint64(0)
		m.With(func() { count = m.Freeze.Votes })
		if err := m.write(ctx, &m.steps.vote, what, dcs.WithdrawVote(m.name, act.Revision, act.LeaderRevision)); err != nil {
			return fmt.Errorf("could not withdraw the failover vote: %w", err)
		}
		m.With(func() { m.Freeze.VotesEnded(count) })
		m.log.Info("failover vote withdrawn", zap.Int64("leader_revision", act.LeaderRevision))
		return nil
	})
}

// voidVote makes sure that no earlier vote of this member can still be applied. It runs before the data directory is
// replaced, and before following an upstream when the record of earlier votes was lost. Such a vote would count for
// data that no longer exists, while the new data acknowledges commits under the same name (hazard 9 in
// docs/concepts/safety.md). Only a confirmed write is sufficient.
func (m *Member) voidVote(ctx context.Context, replaced bool) error {
	needed, count := false, uint64(0)
	m.With(func() { needed, count = m.Known.Cluster.Sync.Active() && (replaced || !m.NoVote), m.Freeze.Votes })
	if !needed {
		return nil
	}
	ctx, cancel := m.rt.WithTimeout(ctx, 2*StoreTimeout)
	defer cancel()
	seen, err := m.store.Load(ctx)
	if err != nil {
		return fmt.Errorf("could not invalidate this member's earlier failover vote: %w", err)
	}
	vote, _ := seen.Vote(m.name)
	res, err := m.store.Apply(ctx, dcs.WithdrawVote(m.name, vote.ModRevision, 0))
	if err == nil && !res.Done {
		err = errChanged
	}
	if err != nil {
		return fmt.Errorf("could not invalidate this member's earlier failover vote: %w", err)
	}
	m.Count.Writes.Add(1)
	m.With(func() {
		m.NoVote = true
		m.Freeze.VotesEnded(count)
	})
	return nil
}

// thaw ends a freeze that did not lead to a failover. A vote that was sent must be known to be withdrawn.
func (m *Member) thaw(ctx context.Context, why string) error {
	m.files.Lock()
	defer m.files.Unlock()
	var before election.Freeze
	thawed := false
	m.With(func() {
		before = m.Freeze
		thawed = m.Freeze.Thaw(m.rt.Now())
	})
	switch {
	case !before.Recorded:
		return nil
	case !thawed:
		return errors.New("cannot resume replication yet: the withdrawal of the failover vote is not confirmed")
	}
	if err := m.server.Unfreeze(); err != nil {
		m.With(func() { m.Freeze = before })
		return fmt.Errorf("could not resume replication after the freeze: %w", err)
	}
	m.Count.AbandonedFreezes.Add(1)
	m.log.Warn(
		"failover did not take place; resuming replication",
		zap.String("why", why),
		zap.Duration("frozen_for", m.rt.Now()-before.Since),
		zap.Int("fruitless", before.Abandoned+1),
	)
	m.ObserveNow(ctx)
	return nil
}

// endFreeze re-enables restore_command once this member streams from the new leader on its timeline. Earlier, it could
// restore WAL that the old leader archived after the histories diverged (hazard 17 in docs/concepts/safety.md).
func (m *Member) endFreeze(v *election.View) {
	if v.Local.Freeze.Recorded && election.LeadsRunning(v) {
		// The record comes from a freeze that completed after this member became the leader.
		m.With(func() { m.Freeze.Release(v.LeaderLease.Revision) })
	}
	if z := v.Local.Freeze; !z.RestoreOff || z.Recorded || !election.MayRestore(v) {
		return
	}
	m.onceHolding(&m.steps.freeze, &m.steps.endFreeze, FencerTimeout, func(context.Context) error {
		m.files.Lock()
		defer m.files.Unlock()
		ended := false
		m.With(func() { ended = m.Freeze.RestoreOff && !m.Freeze.Recorded })
		if !ended {
			return nil // a newer freeze has written its own record
		}
		if err := m.server.Unfreeze(); err != nil {
			return fmt.Errorf("could not re-enable restore_command after the failover: %w", err)
		}
		m.With(func() {
			m.Freeze = election.Freeze{Votes: m.Freeze.Votes}
			m.AppliedConfig = 0 // rewrite the files with restore_command
		})
		return nil
	})
}
