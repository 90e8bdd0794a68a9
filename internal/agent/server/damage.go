package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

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
