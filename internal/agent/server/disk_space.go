package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// A base backup may need the disk space that the old data occupies. election.PlanSpace decides what to remove; this
// file measures the sizes and executes the plan.

// spaceRetryDelay is the additional delay after a clone that lacked disk space. spaceWork ends it when space becomes
// available.
const spaceRetryDelay = 10 * time.Minute

// reasonReplaced is the reason for a preserved data directory that may contain unique transactions.
const reasonReplaced = "replaced"

// noSpaceError reports that a base backup does not fit and the old data must be kept.
type noSpaceError struct{ plan election.SpacePlan }

func (e noSpaceError) Error() string { return "could not clone: " + e.plan.Reason }

// checkSpace checks whether a clone would be refused for lack of disk space, before the server is stopped or the source
// is contacted for a backup.
func (s *serverData) checkSpace(ctx context.Context, v *election.View, src postgres.Source) (election.Space, error) {
	space, _, err := s.measureSpace(ctx, v, src)
	if err != nil {
		return space, err
	}
	return space, s.refusedSpace(space, election.PlanSpace(space))
}

func (s *serverData) refusedSpace(space election.Space, plan election.SpacePlan) error {
	if plan.Disposition != election.DataUnchanged {
		s.with(func() { s.wanted = nil })
		return nil
	}
	s.with(func() { s.wanted = &space })
	// Only another attempt shows whether the data can be moved again, so the usual backoff applies.
	switch kind, _ := proc.Diagnose(space.MoveError); kind {
	case proc.FailureDiskFull, proc.FailureReadOnly, proc.FailureFilePermission:
		return classified{election.ClassEnv, fmt.Errorf("could not clone: %s", plan.Reason)}
	default:
		return classified{election.ClassEnv, noSpaceError{plan}}
	}
}

// CloneSpaceProblems returns a problem if the last clone was refused for lack of disk space.
func (s *serverData) CloneSpaceProblems() []problem.Problem {
	var space *election.Space
	s.with(func() { space = s.wanted })
	if space == nil {
		return nil
	}
	p := problem.New(problem.CloneNoSpace, "%s", election.PlanSpace(*space).Reason).
		WithRemedy("free some space or enlarge the volume; the clone then starts automatically")
	if len(space.Volumes) > 0 {
		tightest := slices.MaxFunc(space.Volumes, func(a,
			b pgstate.Volume,
		) int {
			return cmp.Compare(a.Need-a.Free, b.Need-b.Free)
		})
		p = p.WithField("needed_bytes", float64(tightest.Need)).WithField("free_bytes", float64(tightest.Free))
	}
	return []problem.Problem{p}
}

// makeSpace empties the data directory for a clone. The server must be down.
func (s *serverData) makeSpace(ctx context.Context, v *election.View, src postgres.Source) error {
	leftover, err := s.pg.Data.IsLeftover()
	if err == nil && leftover {
		err = s.clearPartial()
	}
	if err != nil {
		return err
	}
	space, lost, err := s.measureSpace(ctx, v, src)
	if err != nil {
		return err
	}
	// Measuring took time. If the leader has failed meanwhile, this may be the last member that can be promoted.
	if err := s.confirmReplace(ctx, v, src); err != nil {
		return fmt.Errorf("could not clone: %w", err)
	}
	for {
		plan := election.PlanSpace(space)
		if err := s.refusedSpace(space, plan); err != nil {
			return err
		}
		if s.needsLeaderCheck(v, space) {
			if err := s.checkLeader(ctx, v, src, &space); err != nil {
				return err
			}
			continue
		}
		s.recordLoss(lost)
		if plan.Disposition == election.DataRemoved {
			return s.discardData(ctx, v, src, space, plan, lost)
		}
		if why := election.SoundCopyViolation(space); plan.Prune && why != "" {
			s.metrics.GuardRefused()
			return fmt.Errorf("the guard refused to remove preserved data: %s", why)
		}
		old, superseded := s.surplus(space.Unique)
		// prune afterwards, because the rename needs no space
		if err = s.preserve(space.Unique); err == nil && plan.Prune {
			return s.removePreserved(election.Removal{
				Rule:   plan.Rule,
				Reason: plan.Reason,
				Paths:  append(old, superseded...),
			})
		}
		if err == nil || space.MoveError != "" {
			return err
		}
		// Some obstacles, such as a bind mount, show only on an attempt. Nothing was moved.
		space.MoveError = err.Error()
	}
}

// confirmReplace repeats the checks immediately before the data is changed.
func (s *serverData) confirmReplace(ctx context.Context, v *election.View, src postgres.Source) error {
	if err := s.steps.ConfirmDestructive(ctx, v); err != nil {
		return err // regardless of the source; the next leader will be checked soon
	}
	return s.verifySources(ctx, v, src)
}

// discardData removes the data to make space for a base backup.
func (s *serverData) discardData(
	ctx context.Context,
	v *election.View,
	src postgres.Source,
	space election.Space,
	plan election.SpacePlan,
	lost postgres.Divergence,
) error {
	if why := election.RemovalViolation(space); why != "" {
		s.metrics.GuardRefused()
		return fmt.Errorf("the guard refused to remove the old data: %s", why)
	}
	if lost.LostBytes > 0 {
		reserve := int64(0)
		for _, vol := range space.Volumes {
			reserve = max(reserve, vol.Need-vol.Current)
		}
		s.saveDivergedWAL(lost, reserve)
	}
	// Saving the WAL took time. If the leader has failed meanwhile, this may be the last copy of the data.
	if err := s.confirmReplace(ctx, v, src); err != nil {
		return fmt.Errorf("could not clone: %w", err)
	}
	if plan.Prune {
		old, _ := s.surplus(pgstate.No)
		if err := s.removePreserved(election.Removal{Rule: plan.Rule, Reason: plan.Reason, Paths: old}); err != nil {
			return fmt.Errorf("could not clone: %w", err)
		}
	}
	return s.removeData(space, plan)
}

// removeData empties the data directory unless the guard refuses.
func (s *serverData) removeData(space election.Space, plan election.SpacePlan) error {
	if why := election.RemovalViolation(space); why != "" {
		s.metrics.GuardRefused()
		return fmt.Errorf("the guard refused to remove the data directory: %s", why)
	}
	if err := s.pg.Data.Clear(); err != nil {
		return classified{election.ClassEnv, fmt.Errorf("could not remove the data directory: %w", err)}
	}
	s.logRemoval("the old data directory", plan.Rule, plan.Reason, s.pg.Options().DataDir)
	return nil
}

// logRemoval records a removal in the log and for `pghactl why`.
func (s *serverData) logRemoval(what string, rule election.RuleID, reason string, paths ...string) {
	s.Log.Warn(
		"deleted data to free disk space or limit retention",
		zap.String("kind", what),
		zap.Strings("paths", paths),
		zap.String("rule", string(rule)),
		zap.String("reason", reason),
	)
	s.Journal.Event(string(rule), fmt.Sprintf("removed %s: %s", strings.Join(paths, ", "), reason))
}

// measureSpace collects the inputs of election.PlanSpace. If there is local data, d is its divergence from the leader.
func (s *serverData) measureSpace(
	ctx context.Context,
	v *election.View,
	src postgres.Source,
) (space election.Space, d postgres.Divergence, err error) {
	opt := s.pg.Options()
	space = election.Space{Member: v.Self.Name, DataDir: opt.DataDir, Unique: pgstate.No}
	leftover, err := s.pg.Data.IsLeftover()
	if err != nil {
		return space, d, err
	}
	st, err := s.pg.Data.State()
	if err != nil {
		return space, d, err
	}
	if !leftover && st != datadir.Missing && st != datadir.Empty {
		if space.Unique, space.HalfRewound, d, err = s.unique(ctx, v); err != nil {
			return space, d, err
		}
		if err := s.pg.Data.CanPreserve(); err != nil {
			space.MoveError = err.Error()
		}
	}
	copied := postgres.ClonePlan{Source: src}
	copied.Old, copied.Superseded = s.surplus(space.Unique)
	allowed := s.settings().Effective
	copied.Options = allowed.BaseBackup
	s.with(func() { copied.AtLeast = s.backupSize })
	if space.Volumes, err = s.against.Volumes(ctx, copied); err != nil {
		return space, d, classified{election.ClassEnv, fmt.Errorf("could not clone: %w", err)}
	}
	space.ObserveLeader(v)
	space.Consent(*v, allowed.RemoveDataDirectoryOnDivergedTimelines, allowed.RemoveDataDirectoryOnRewindFailure)
	return space, d, nil
}

// unique reports whether the data contains anything that the leader lacks.
func (s *serverData) unique(
	ctx context.Context,
	v *election.View,
) (_ pgstate.Tristate, halfRewound bool, d postgres.Divergence, err error) {
	mark, err := s.pg.Data.Unfinished()
	if err != nil {
		return pgstate.Unknown, false, d, err
	}
	if mark != nil {
		// The directory is partly the leader's, so its timeline history is no longer reliable.
		halfRewound = mark.Operation == datadir.OpRewind
		if mark.Redundant {
			return pgstate.No, halfRewound, d, nil
		}
		return pgstate.Unknown, halfRewound, d, nil
	}
	if v.Local.Reuse.Mismatch != "" { // the leader's copy may be the damaged one
		return pgstate.Unknown, false, d, nil
	}
	if election.OutdatedDataRedundant(v) {
		return pgstate.No, false, d, nil
	}
	whose, ok := referenceSource(v)
	if !ok || v.DataOutdated() { // data of another version cannot be compared
		return pgstate.Unknown, false, d, nil
	}
	leader, err := postgres.ParseSource(whose.Name, whose.ConnURL)
	if err != nil {
		return pgstate.Unknown, false, d, err
	}
	d, err = s.against.Divergence(ctx, leader)
	if postgres.Unreachable(err) {
		return pgstate.Unknown, false, d, fmt.Errorf("could not clone: %w", err)
	}
	if err != nil {
		// Damaged data cannot be compared, so assume that it contains something unique.
		s.Log.Warn("could not compare the old data with the leader; treating it as possibly unique", zap.Error(err))
		return pgstate.Unknown, false, postgres.Divergence{}, nil
	}
	return d.Unique(), false, d, nil
}

// saveDivergedWAL saves the WAL that is about to be discarded, and reports whether it succeeded.
func (s *serverData) saveDivergedWAL(d postgres.Divergence, reserve int64) bool {
	path, howto, err := s.against.SaveDivergedWAL(d, reserve)
	if err != nil {
		s.Log.Warn("could not save diverged WAL; its transactions cannot be recovered after this member rejoins",
			lossFields(d, zap.Error(err))...)
		return false
	}
	s.Log.Warn("saved diverged WAL: its transactions are not on the current leader",
		lossFields(d, zap.String("path", path), zap.Strings("read_with", howto))...)
	return true
}

// spaceWork retries a clone that lacked disk space as soon as there is enough.
func (s *serverData) spaceWork(v *election.View) task.Work {
	var space *election.Space
	s.with(func() {
		if !slices.ContainsFunc(v.Results,
			func(r election.JobResult) bool { return r.Kind == election.JobClone && r.Err != "" }) {
			s.wanted = nil // the clone is no longer failing
		}
		space = s.wanted
	})
	if space == nil {
		return nil
	}
	now := *space
	now.Volumes = slices.Clone(space.Volumes)
	allowed := s.settings().Effective
	now.ObserveLeader(v)
	now.Consent(*v, allowed.RemoveDataDirectoryOnDivergedTimelines, allowed.RemoveDataDirectoryOnRewindFailure)
	return func(context.Context) (err error) {
		for i := range now.Volumes {
			if now.Volumes[i].Free, err = datadir.FreeSpace(now.Volumes[i].Path); err != nil {
				return err
			}
		}
		if election.PlanSpace(now).Disposition == election.DataUnchanged {
			return nil
		}
		s.with(func() {
			if s.wanted == space { // otherwise a newer clone attempt has measured again
				s.wanted = nil
				s.retry(election.JobClone)
			}
		})
		return nil
	}
}

// clearPartial removes or preserves the result of an unfinished operation.
func (s *serverData) clearPartial() error {
	st, err := s.pg.Data.State()
	if err != nil || st != datadir.Partial {
		return err
	}
	leftover, err := s.pg.Data.IsLeftover()
	mark, merr := s.pg.Data.Unfinished()
	if err := errors.Join(err, merr); err != nil {
		return err
	}
	space := election.Space{Unfinished: leftover}
	if mark != nil {
		space.HalfRewound = mark.Operation == datadir.OpRewind
		if mark.Redundant {
			space.Unique = pgstate.No // a failed restore must not displace preserved data that may be unique
		}
	}
	if plan := election.PlanSpace(space); plan.Disposition == election.DataRemoved {
		return s.removeData(space, plan)
	}
	return s.preserve(space.Unique)
}

// preserve moves the data directory to the preserved data. unique states whether it contains anything that the leader
// lacks.
func (s *serverData) preserve(unique pgstate.Tristate) error {
	reason := reasonReplaced
	if unique == pgstate.No {
		reason = datadir.ReasonRedundant
	}
	path, err := s.pg.Data.Preserve(reason)
	if err != nil {
		return classified{election.ClassEnv, fmt.Errorf("could not preserve the old data directory: %w", err)}
	}
	if path != "" {
		s.Log.Warn("moved the old data directory to the state directory before replacing it", zap.String("path", path))
	}
	return nil
}

// listPreserved returns the preserved data, newest first, followed by torn WAL segments.
func (s *serverData) listPreserved() ([]election.Preserved, error) {
	all, err := s.pg.Data.ListPreserved()
	out := make([]election.Preserved, len(all))
	for i, m := range all {
		out[i] = election.Preserved{Path: m.Path, Redundant: m.Redundant}
	}
	for _, m := range s.pg.Timelines.TornFiles() {
		out = append(out, election.Preserved{Path: m.Path, Torn: true, Age: time.Since(m.Moved)})
	}
	return out, err
}

// surplus returns the preserved data that may be removed for a clone: old immediately, and superseded once the current
// data has been preserved too.
func (s *serverData) surplus(unique pgstate.Tristate) (old, superseded []string) {
	all, err := s.listPreserved()
	if err != nil {
		s.Log.Warn("could not list preserved data directories", zap.Error(err))
		return nil, nil
	}
	old = election.SurplusOf(all, true).Paths
	all = append([]election.Preserved{{Redundant: unique == pgstate.No}}, all...)
	superseded = slices.DeleteFunc(
		election.SurplusOf(all, true).Paths,
		func(path string) bool { return path == "" || slices.Contains(old, path) },
	)
	return old, superseded
}

// pruneWork prunes preserved data, but only while the data directory is complete. Between clone attempts it may be the
// only local copy, and under a damaged leader the only sound one.
func (s *serverData) pruneWork(v *election.View) task.Work {
	if v.Local.Data != election.DataCluster || election.LeaderDamaged(v) {
		return nil
	}
	return s.prunePreserved
}

// prunePreserved removes preserved data beyond the retention limits.
func (s *serverData) prunePreserved(context.Context) error {
	tight, err := s.pg.Data.LowOnSpace()
	all, err2 := s.listPreserved()
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	return errors.Join(s.removePreserved(election.SurplusOf(all, tight)),
		s.removePreserved(election.TornSurplusOf(all)))
}

// removePreserved removes preserved data unless the guard refuses.
func (s *serverData) removePreserved(gone election.Removal) error {
	if len(gone.Paths) == 0 {
		return nil
	}
	all, err := s.listPreserved()
	if err != nil {
		return err
	}
	if why := election.SurplusViolation(all, gone.Paths); why != "" {
		s.metrics.GuardRefused()
		return fmt.Errorf("the guard refused to remove preserved data: %s", why)
	}
	if err := s.pg.Data.RemovePreserved(gone.Paths...); err != nil {
		return err
	}
	s.logRemoval("preserved data", gone.Rule, gone.Reason, gone.Paths...)
	return nil
}
