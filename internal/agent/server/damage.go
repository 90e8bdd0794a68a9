package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// leaderCheckTimeout is the limit for a check of the leader's pages that keeps making progress.
const leaderCheckTimeout = 10080 * time.Minute // a week

// DamageReporter passes evidence of damaged pages to the agent of the member that has them.
type DamageReporter func(ctx context.Context, member, evidence string)

// SetDamageReporter must be called before the member runs.
func (s *Server) SetDamageReporter(report DamageReporter) { s.reportDamage = report }

// findChecksumFailures makes the server's evidence durable.
func (s *serverData) findChecksumFailures(ctx context.Context) error {
	evidence, at, err := s.pg.Status.LastChecksumFailure(ctx)
	if evidence == "" {
		return err
	}
	return s.pg.Data.RecordDamage(evidence, at)
}

// recordInvalidPage records the server's message about a page on which WAL replay has failed, if there is one.
func (s *serverRun) recordInvalidPage(message string) {
	if message == "" {
		return
	}
	if err := s.pg.Data.RecordDamage("WAL replay failed: "+message, time.Now()); err != nil {
		s.Log.Warn("evidence of damaged pages will be lost when the agent restarts", zap.Error(err))
	}
}

// describeDamage returns election.Local.Damage.
func describeDamage(d datadir.Damage) string {
	if d.Evidence == "" {
		return ""
	}
	return d.Evidence + " (" + d.Found.UTC().Format(time.DateTime) + " UTC)"
}

func damageProblems(v *election.View) []problem.Problem {
	if v.Local.Damage == "" {
		return nil
	}
	p := problem.New(problem.DataDamaged, "the data is damaged: %s", v.Local.Damage)
	switch {
	case election.OnlyDamagedSources(v):
		p = p.WithRemedy("no sound member is available, so keep all data; start one, restore a backup, or repair "+
			"the leader and run pghactl acknowledge-damage %s", v.Store.Cluster.Leader.Name)
	case v.LeaderLease.Held():
		p = p.WithRemedy("keep the other members' data; once a sound standby has taken over, run pghactl reinit %s",
			v.Self.Name)
	default:
		p = p.WithRemedy("check this host's storage, then rebuild the member: pghactl reinit %s", v.Self.Name)
	}
	return []problem.Problem{p}
}

// needsLeaderCheck reports whether the leader's pages must be checked before the plan for space is executed.
func (s *serverData) needsLeaderCheck(v *election.View, space election.Space) bool {
	return !space.LeaderChecked && (election.PlanSpace(space).Deletes() || election.ReplacesLastStandby(v, s.known()))
}

// checkLeaderEarly runs the check that the clone will need while the local server still runs, because a stopped
// standby confirms no commits. The clone checks the leader itself only if the need arises later.
func (s *serverData) checkLeaderEarly(
	ctx context.Context, v *election.View, src postgres.Source, space election.Space,
) error {
	inPlace := space.Unique == pgstate.No && slices.ContainsFunc(s.settings().replicaMethods(v, src.Name),
		func(m config.ReplicaMethod) bool { return reusesData(v, m) })
	if v.Local.Server != election.ServerRunning || !inPlace && !s.needsLeaderCheck(v, space) {
		return nil
	}
	return s.checkLeader(ctx, v, src, &space)
}

// checkLeader checks the leader's pages before local data is given up, once per clone, and records the result in space.
// Damage in a page that no query has read would otherwise show only in the clone, when the local copy is gone.
func (s *serverData) checkLeader(
	ctx context.Context, v *election.View, src postgres.Source, space *election.Space,
) error {
	// A standby cluster may have only an archive.
	if leader, _ := referenceSource(v); leader.ConnURL != "" && !s.leaderChecked.Load() {
		if err := s.checkPagesOf(ctx, v, leader); err != nil {
			return err
		}
		s.leaderChecked.Store(true)
	}
	space.LeaderChecked = true
	space.ObserveLeader(s.known())
	if err := s.confirmReplace(ctx, v, src); err != nil { // the check took time
		return fmt.Errorf("could not clone: %w", err)
	}
	return nil
}

func (s *serverData) checkPagesOf(ctx context.Context, v *election.View, leader election.Source) error {
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	check, cancel := s.steps.WhileSameLeader(ctx, v, leaderCheckTimeout)
	defer cancel()
	s.Log.Info("checking the leader's pages before replacing local data", zap.String("leader", leader.Name))
	_, err = s.against.CheckPages(check, src, cloneRate(s.settings().Effective.BaseBackup), s.progress.set)
	switch found, damaged := errors.AsType[*postgres.DamageError](err); {
	case err == nil || errors.Is(err, postgres.ErrNoChecksums):
		s.progress.Begin()
		return nil
	case damaged:
		s.reportDamage(ctx, leader.Name, found.Detail)
		return classified{election.ClassPeer, fmt.Errorf("could not clone: the old data is kept, because it may "+
			"be the last sound copy: %w", err)}
	case check.Err() != nil:
		return classified{election.ClassPeer, fmt.Errorf("could not clone: the leader changed or the clone was "+
			"canceled during the page check; the old data is kept: %w", err)}
	}
	return classified{election.ClassPeer, fmt.Errorf("could not clone: the old data is kept, because the leader "+
		"could not be checked: %w; fix that cause and retry, or stop this member and move its data directory to "+
		"another volume", proc.WithHint(err))}
}

// cloneRate returns the max-rate option of pg_basebackup in kB/s, or zero.
func cloneRate(options []postgres.Option) (rate int) {
	for _, o := range options {
		if o.Name == "max-rate" {
			rate, _ = pgoptions.ParseRate(o.Value) // an invalid option is ignored by the clone too
		}
	}
	return rate
}

// withPreservedCopy adds the newest preserved data directory to the error of a clone whose source is damaged.
func (s *serverData) withPreservedCopy(err error) error {
	all, _ := s.pg.Data.ListPreserved() // without a list, the error is still complete
	i := slices.IndexFunc(all, func(p datadir.Preserved) bool {
		return p.Reason == datadir.ReasonRedundant || p.Reason == reasonReplaced
	})
	if i < 0 {
		return err
	}
	return fmt.Errorf("%w; this member's previous data in %s may be sound, so do not delete it", err, all[i].Path)
}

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
	pending[0].Awaited = pending[0].Awaited && !s.module.lacked.Load()
	return func(ctx context.Context) error {
		if err := history.RecordLoss(ctx, s.store, pending[0]); err != nil {
			return err
		}
		s.serverData.with(func() { s.discarded.unpublished = s.discarded.unpublished[1:] })
		return nil
	}
}
