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
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/problem"
)

// A fresh copy needs space that the old data may take. What goes, if anything, election.MakeSpace decides;
// here the sizes are found, and the outcome is carried out.

// spacePause is how much longer than after any other failure a clone waits that found no space. It ends
// when there is space (spaceWork).
const spacePause = 10 * time.Minute

// noSpaceError is the refusal to touch the old data for a copy that has no space beside it.
type noSpaceError struct{ plan election.SpacePlan }

func (e noSpaceError) Error() string { return "clone: " + e.plan.Reason }

// checkSpace finds out whether the clone would be refused for want of space. A server that runs is not
// stopped for such a clone, and the source is not asked for a copy.
func (s *serverData) checkSpace(ctx context.Context, v *election.View, src postgres.Source) error {
	space, _, err := s.measureSpace(ctx, v, src)
	if err != nil {
		return err
	}
	return s.refusedSpace(space, election.MakeSpace(space))
}

func (s *serverData) refusedSpace(space election.Space, plan election.SpacePlan) error {
	if plan.Fate != election.DataStays {
		s.with(func() { s.wanted = nil })
		return nil
	}
	s.with(func() { s.wanted = &space })
	return classified{election.ClassEnv, noSpaceError{plan}}
}

// CloneSpaceProblems returns a problem if the last clone was refused for lack of disk space.
func (s *serverData) CloneSpaceProblems() []problem.Problem {
	var space *election.Space
	s.with(func() { space = s.wanted })
	if space == nil {
		return nil
	}
	p := problem.New(problem.CloneNoSpace, "%s", election.MakeSpace(*space).Reason).
		WithRemedy("free some space or enlarge the volume; the clone then starts automatically")
	if len(space.Volumes) > 0 {
		tightest := slices.MaxFunc(space.Volumes, func(a,
			b election.Volume) int {
			return cmp.Compare(a.Need-a.Free, b.Need-b.Free)
		})
		p = p.WithField("needed_bytes", float64(tightest.Need)).WithField("free_bytes", float64(tightest.Free))
	}
	return []problem.Problem{p}
}

// makeSpace clears the data directory for a copy. The server is down.
func (s *serverData) makeSpace(ctx context.Context, v *election.View, src postgres.Source) error {
	leftover, err := s.pg.Data.IsLeftover()
	if err != nil {
		return err
	}
	if leftover {
		if err := s.clearPartial(); err != nil {
			return err
		}
	}
	space, lost, err := s.measureSpace(ctx, v, src)
	if err != nil {
		return err
	}
	// Measuring took a while. Without a leader that lives, this may be the last member that can lead.
	if err := s.stillToReplace(ctx, v, src); err != nil {
		return fmt.Errorf("clone: %w", err)
	}
	for {
		plan := election.MakeSpace(space)
		if err := s.refusedSpace(space, plan); err != nil {
			return err
		}
		if plan.Fate == election.DataRemoved {
			return s.giveUpData(ctx, v, src, space, plan, lost)
		}
		old, superseded := s.surplus(space.Unique)
		if err = s.retire(space.Unique); err == nil && plan.DropOld { // not before: a rename needs no space
			return s.dropRetired(election.Removal{Rule: plan.Rule, Reason: plan.Reason, Paths: append(old, superseded...)})
		}
		if err == nil || space.Stuck != "" {
			return err
		}
		// Only trying shows some obstacles, a bind mount for instance. Nothing was moved.
		space.Stuck = err.Error()
	}
}

// stillToReplace looks again right before data is touched.
func (s *serverData) stillToReplace(ctx context.Context, v *election.View, src postgres.Source) error {
	if err := s.steps.StillDestructive(ctx, v); err != nil {
		return err // whatever has become of the source: another leader is asked soon
	}
	return s.proveSources(ctx, v, src)
}

// giveUpData removes the data for the sake of a copy that does not fit beside it.
func (s *serverData) giveUpData(ctx context.Context, v *election.View, src postgres.Source, space election.Space, plan election.SpacePlan, lost postgres.Divergence) error {
	if why := election.RemovalViolation(space); why != "" {
		s.metrics.GuardRefused()
		return fmt.Errorf("clone: removal of the old data refused: %s", why)
	}
	if lost.LostBytes > 0 {
		reserve := int64(0)
		for _, vol := range space.Volumes {
			reserve = max(reserve, vol.Need-vol.Own)
		}
		s.keepWAL(lost, reserve)
	}
	// Keeping it took a while. Without a leader that lives, this may be the last copy there is.
	if err := s.stillToReplace(ctx, v, src); err != nil {
		return fmt.Errorf("clone: %w", err)
	}
	if plan.DropOld {
		old, _ := s.surplus(election.No)
		if err := s.dropRetired(election.Removal{Rule: plan.Rule, Reason: plan.Reason, Paths: old}); err != nil {
			return fmt.Errorf("clone: %w", err)
		}
	}
	return s.removeData(space, plan)
}

// removeData empties the data directory, unless the guard objects.
func (s *serverData) removeData(space election.Space, plan election.SpacePlan) error {
	if why := election.RemovalViolation(space); why != "" {
		s.metrics.GuardRefused()
		return fmt.Errorf("removal of the data refused: %s", why)
	}
	if err := s.pg.Data.Clear(); err != nil {
		return classified{election.ClassEnv, fmt.Errorf("remove the data: %w", err)}
	}
	s.tellRemoved("old data", plan.Rule, plan.Reason, s.pg.Options().DataDir)
	return nil
}

// tellRemoved says in the log and in `pghactl why` what is gone.
func (s *serverData) tellRemoved(what string, rule election.RuleID, reason string, paths ...string) {
	s.Log.Warn(what+" removed", zap.Strings("paths", paths), zap.String("rule", string(rule)), zap.String("reason", reason))
	s.Journal.Event(string(rule), fmt.Sprintf("removed %s: %s", strings.Join(paths, ", "), reason))
}

// measureSpace collects what the decision needs. The divergence is that from the leader, if there is any data.
func (s *serverData) measureSpace(ctx context.Context, v *election.View, src postgres.Source) (space election.Space, d postgres.Divergence, err error) {
	opt := s.pg.Options()
	space = election.Space{Member: v.Self.Name, DataDir: opt.DataDir, Unique: election.No}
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
			space.Stuck = err.Error()
		}
	}
	copied := postgres.CopyPlan{Source: src}
	copied.Old, copied.Superseded = s.surplus(space.Unique)
	allowed := s.settings().Effective
	copied.Options = allowed.BaseBackup
	s.with(func() { copied.AtLeast = s.copyTakes })
	if space.Volumes, err = s.against.Volumes(ctx, copied); err != nil {
		return space, d, classified{election.ClassEnv, fmt.Errorf("clone: %w", err)}
	}
	space.Consent(*v, allowed.RemoveDataDirectoryOnDivergedTimelines, allowed.RemoveDataDirectoryOnRewindFailure)
	return space, d, nil
}

// unique says whether the data has something that the leader does not have.
func (s *serverData) unique(ctx context.Context, v *election.View) (_ election.Tristate, halfRewound bool, d postgres.Divergence, err error) {
	mark, err := s.pg.Data.Unfinished()
	if err != nil {
		return election.Unknown, false, d, err
	}
	if mark != nil {
		// Half of it is the leader's: its own histories say nothing any more.
		halfRewound = mark.Operation == "rewind"
		if mark.Spare {
			return election.No, halfRewound, d, nil
		}
		return election.Unknown, halfRewound, d, nil
	}
	whose, ok := judge(v)
	if !ok {
		return election.Unknown, false, d, nil
	}
	leader, err := postgres.ParseSource(whose.Name, whose.ConnURL)
	if err != nil {
		return election.Unknown, false, d, err
	}
	d, err = s.against.Divergence(ctx, leader)
	if err != nil {
		// Damaged data cannot be compared. It is then treated as the only copy of something.
		s.Log.Warn("old data not compared with the leader's", zap.Error(err))
		return election.Unknown, false, postgres.Divergence{}, nil
	}
	return d.Unique(), false, d, nil
}

// keepWAL copies what is about to be lost; false: it could not.
func (s *serverData) keepWAL(d postgres.Divergence, reserve int64) bool {
	path, howto, err := s.against.KeepWAL(d, reserve)
	if err != nil {
		s.Log.Warn("the WAL of what is lost is not kept", zap.Int64("lost_bytes", d.LostBytes), zap.Int("lost_transactions", d.LostTransactions), zap.Error(err))
		return false
	}
	s.Log.Warn("the WAL of what is lost is kept", zap.String("path", path), zap.Int64("lost_bytes", d.LostBytes),
		zap.Int("lost_transactions", d.LostTransactions), zap.Strings("read_with", howto))
	return true
}

// spaceWork ends the pause of a clone that found no space as soon as it would find some.
func (s *serverData) spaceWork(v *election.View) task.Work {
	var space *election.Space
	s.with(func() {
		if !slices.ContainsFunc(v.Results, func(r election.JobResult) bool { return r.Kind == election.JobClone && r.Err != "" }) {
			s.wanted = nil // another way was found meanwhile
		}
		space = s.wanted
	})
	if space == nil {
		return nil
	}
	now := *space
	now.Volumes = slices.Clone(space.Volumes)
	allowed := s.settings().Effective
	now.Consent(*v, allowed.RemoveDataDirectoryOnDivergedTimelines, allowed.RemoveDataDirectoryOnRewindFailure)
	return func(context.Context) (err error) {
		for i := range now.Volumes {
			if now.Volumes[i].Free, err = datadir.FreeSpace(now.Volumes[i].Path); err != nil {
				return err
			}
		}
		if election.MakeSpace(now).Fate == election.DataStays {
			return nil
		}
		s.with(func() {
			if s.wanted == space { // else a clone has looked since
				s.wanted = nil
				s.retry(election.JobClone)
			}
		})
		return nil
	}
}

// clearPartial makes space for a copy where something was left half done.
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
		space.HalfRewound = mark.Operation == "rewind"
		if mark.Spare {
			space.Unique = election.No // a restore that failed must not push out what may be the only copy
		}
	}
	if plan := election.MakeSpace(space); plan.Fate == election.DataRemoved {
		return s.removeData(space, plan)
	}
	return s.retire(space.Unique)
}

// retire retires the data. unique: the leader may lack something that is in it.
func (s *serverData) retire(unique election.Tristate) error {
	reason := "replaced"
	if unique == election.No {
		reason = datadir.ReasonRedundant
	}
	path, err := s.pg.Data.Preserve(reason)
	if err != nil {
		return classified{election.ClassEnv, fmt.Errorf("move the data directory aside: %w", err)}
	}
	if path != "" {
		s.Log.Warn("data directory moved aside", zap.String("path", path))
	}
	return nil
}

// retired lists the retired data as the rules see it, newest first. Torn WAL comes last.
func (s *serverData) retired() ([]election.Retired, error) {
	all, err := s.pg.Data.ListPreserved()
	out := make([]election.Retired, len(all))
	for i, m := range all {
		out[i] = election.Retired{Path: m.Path, Spare: m.Spare()}
	}
	for _, m := range s.pg.Torn() {
		out = append(out, election.Retired{Path: m.Path, Torn: true, Age: time.Since(m.Moved)})
	}
	return out, err
}

// surplus is what may go of retired data if a copy needs space: at once, and in addition once the present data is retired, too.
func (s *serverData) surplus(unique election.Tristate) (old, superseded []string) {
	all, err := s.retired()
	if err != nil {
		s.Log.Warn("retired data is not known", zap.Error(err))
		return nil, nil
	}
	old = election.SurplusOf(all, true).Paths
	all = append([]election.Retired{{Spare: unique == election.No}}, all...)
	superseded = slices.DeleteFunc(election.SurplusOf(all, true).Paths, func(path string) bool { return path == "" || slices.Contains(old, path) })
	return old, superseded
}

// retiredWork prunes retired data that lies beside a whole directory. Between two tries of a clone it may be the only copy here.
func (s *serverData) retiredWork(v *election.View) task.Work {
	if v.Local.Data != election.DataCluster {
		return nil
	}
	return s.pruneRetired
}

// pruneRetired removes what is surplus of retired data.
func (s *serverData) pruneRetired(context.Context) error {
	tight, err := s.pg.Data.LowOnSpace()
	all, err2 := s.retired()
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	return errors.Join(s.dropRetired(election.SurplusOf(all, tight)), s.dropRetired(election.TornSurplusOf(all)))
}

// dropRetired removes retired data, unless the guard objects.
func (s *serverData) dropRetired(gone election.Removal) error {
	if len(gone.Paths) == 0 {
		return nil
	}
	all, err := s.retired()
	if err != nil {
		return err
	}
	if why := election.SurplusViolation(all, gone.Paths); why != "" {
		s.metrics.GuardRefused()
		return fmt.Errorf("removal of retired data refused: %s", why)
	}
	if err := s.pg.Data.RemovePreserved(gone.Paths...); err != nil {
		return err
	}
	s.tellRemoved("retired data", gone.Rule, gone.Reason, gone.Paths...)
	return nil
}
