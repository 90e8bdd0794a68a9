package server

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// losses tracks the diverged WAL that this member has discarded.
type losses struct {
	// last is the comparison that was recorded last. A rewind that fails, and the clone after it, find it again.
	last        postgres.Divergence
	unpublished []history.Loss
	// unflushed is the timeline on which this member may have acknowledged commits that are not in its WAL, or zero.
	unflushed pgstate.Timeline
	// awaited is the timeline on which the settings made its commits wait for the synchronous standbys, or zero.
	awaited pgstate.Timeline
}

// flushCheckTimeout limits how long the check of synchronous_commit delays a rejoin.
const flushCheckTimeout = 3 * time.Second

// lossFields returns the log fields for the diverged WAL in d. They omit a number of transactions that is unknown.
func lossFields(d postgres.Divergence, more ...zap.Field) []zap.Field {
	fields := []zap.Field{zap.Int64("lost_bytes", d.LostBytes)}
	if d.LostBytes <= 0 || d.LostTransactions >= 0 {
		fields = append(fields, zap.Int("lost_transactions", max(0, d.LostTransactions)))
	}
	return append(fields, more...)
}

// recordLoss reports the diverged WAL that a rewind or clone is about to discard. It is the only source of the numbers
// in the metrics and in `pghactl history`.
func (s *serverData) recordLoss(d postgres.Divergence) {
	if d.LostBytes <= 0 {
		return
	}
	v := s.known()
	loss := history.Loss{
		Member: v.Self.Name, SystemID: history.SystemID(v), Timeline: d.ForkTimeline, Bytes: d.LostBytes,
		Transactions: max(0, d.LostTransactions), AtLeast: d.LostAtLeast || d.LostTransactions < 0,
	}
	repeated := false
	s.with(func() {
		last := s.discarded.last
		loss.AtLeast = loss.AtLeast || s.discarded.unflushed != 0 && s.discarded.unflushed == d.ForkTimeline
		loss.Awaited = s.discarded.awaited != 0 && s.discarded.awaited == d.ForkTimeline
		repeated = last.LostBytes > 0 && last.ForkTimeline == d.ForkTimeline &&
			last.ForkLSN == d.ForkLSN
		if !repeated {
			s.discarded.last, s.discarded.unpublished = d, append(s.discarded.unpublished, loss)
		}
	})
	if repeated {
		return
	}
	s.Log.Warn("discarding diverged WAL to rejoin the cluster", lossFields(d, zap.Stringer("fork", d.ForkLSN))...)
	s.metrics.DivergedWAL(loss.Bytes, loss.Transactions)
	s.Changed()
}

// recordNoLoss publishes that the new primary's timeline begins exactly where the WAL of this former primary ends.
// Without that record, the loss in a failover stays unknown. If the WAL may lack acknowledged commits, it publishes
// nothing, and makes the count of recordLoss a lower bound.
func (s *serverData) recordNoLoss(ctx context.Context, v *election.View, src postgres.Source, d postgres.Divergence) {
	complete := d.Verdict == postgres.VerdictStreamable && d.LostBytes == 0 && d.LocalLSN == d.ForkLSN
	replaced := d.LocalTimeline == d.ForkTimeline && d.SourceTimeline > d.ForkTimeline
	// After a clean shutdown, the successor has the proof itself. Rebuilt or restored data proves nothing.
	if !replaced || v.Local.Restore.ID != 0 || !s.pg.WAL.CrashedAsPrimary() && !s.pg.Config.WithholdsWAL() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushCheckTimeout)
	defer cancel()
	skipsFlush, skipsStandbys, err := s.pg.WeakCommits(ctx, src)
	if skipsFlush || err != nil {
		s.Log.Info("the data loss cannot be counted exactly: synchronous_commit may have been off", zap.Error(err))
		s.with(func() { s.discarded.unflushed = d.ForkTimeline })
		return
	}
	if !skipsStandbys {
		s.with(func() { s.discarded.awaited = d.ForkTimeline })
	}
	if !complete {
		return
	}
	s.with(func() {
		if last := s.discarded.last; last.ForkTimeline != d.ForkTimeline {
			s.discarded.last = d
			s.discarded.unpublished = append(s.discarded.unpublished,
				history.Loss{Member: v.Self.Name, SystemID: history.SystemID(v), Timeline: d.ForkTimeline})
		}
	})
	s.Changed()
}

// publishLossWork writes the oldest unpublished loss to the store.
func (s *Server) publishLossWork(*election.View) task.Work {
	var pending []history.Loss
	s.serverData.with(func() { pending = slices.Clone(s.discarded.unpublished) })
	if len(pending) == 0 {
		return nil
	}
	pending[0].Awaited = pending[0].Awaited && s.CancelledWaits.Load() == 0
	return func(ctx context.Context) error {
		if err := history.RecordLoss(ctx, s.store, pending[0]); err != nil {
			return err
		}
		s.serverData.with(func() { s.discarded.unpublished = s.discarded.unpublished[1:] })
		return nil
	}
}
