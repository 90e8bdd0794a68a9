package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// archiveTimeout limits how long archiving may delay this member's start.
const archiveTimeout = 5 * scaled.Minute

// ArchiveLeft archives the WAL that this stopped server had not archived when it was primary, and that the leader has
// not taken over. The next step removes that WAL. The work is canceled if the leader changes or the agent stops.
// The returned function reports the missing files; call it once it is certain that they will be removed, because a job
// that ends earlier retries.
func (s *serverData) ArchiveLeft(ctx context.Context, v *election.View) (report func()) {
	nothing := func() {}
	names, err := s.pg.Archive.Unarchived()
	if err != nil {
		s.Log.Warn("could not check for unarchived WAL", zap.Error(err))
	}
	leader, ok := referenceSource(v)
	if len(names) == 0 || !ok {
		return nothing
	}
	ctx, done := s.steps.WhileSameLeader(ctx, v, archiveTimeout)
	defer done()
	if steppedDownForRestore(v) && s.archiveDiscarded(ctx) {
		return nothing
	}
	if !v.Policy.StandbyCluster {
		names = s.pg.Archive.WithoutInherited(names, s.awaitInherited(ctx))
	}
	if len(names) == 0 {
		return nothing
	}
	left, err := s.archiveCommon(ctx, names, leader)
	if left == 0 && err == nil {
		return nothing
	}
	return func() {
		s.SetProblems("archive gap", problem.New(problem.ArchiveGap,
			"could not archive %d WAL files of this former primary, so recovery from an older base backup stops there: %v",
			left, err).
			WithRemedy("take a new base backup; this problem is shown until the agent is restarted").
			WithField("missing_files", float64(left)))
	}
}

// detachedWork ends pgBackRest's background processes once after each stop of the server. They would archive the same
// files as the next primary, and read them while a rewind replaces them.
func (s *serverData) detachedWork() func(*election.View) task.Work {
	wasDown := false
	return func(v *election.View) task.Work {
		stopped := !whileServerUp(v) && !wasDown
		wasDown = !whileServerUp(v)
		if !stopped {
			return nil
		}
		return func(context.Context) error { return proc.KillAsync(s.pg.Data.Path()) }
	}
}

// steppedDownForRestore reports whether the local WAL is the end of the history that a restore has discarded.
func steppedDownForRestore(v *election.View) bool {
	c := &v.Store.Cluster
	return c.Release.Name == v.Self.Name && c.Release.Checkpoint != 0 && c.Release.Timeline < c.Restore.Floor
}

// archiveDiscarded archives the WAL beyond the fork too, because a later restore can return to it. It reports success.
func (s *serverData) archiveDiscarded(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, member.FastTimeout)
	defer cancel()
	err := s.pg.Archive.ArchiveAll(ctx, false)
	if err != nil {
		s.Log.Warn("could not archive the end of the history that the restore has discarded", zap.Error(err))
	}
	return err == nil
}

func (s *serverData) archiveCommon(ctx context.Context, names []string, leader election.Source) (left int, err error) {
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return len(names), err
	}
	d, err := s.against.Divergence(ctx, src)
	if err != nil {
		return len(names), err
	}
	return s.pg.Archive.ArchiveRemaining(ctx, names, d)
}

func (s *serverData) CanArchive(ctx context.Context) error {
	if section := s.settings().Dynamic.StandbyCluster; section == nil || section.RestoreCommand == "" {
		return errors.New("standby_cluster has neither a host nor a restore_command")
	}
	if err := s.pg.Archive.CanArchive(ctx, logFile(s.pg.Options())); err != nil {
		return fmt.Errorf("standby_cluster has no host, so the other cluster depends on the WAL archive: %w", err)
	}
	return nil
}

func (s *serverData) ArchiveAll(ctx context.Context, last bool) error {
	err := s.pg.Archive.ArchiveAll(ctx, last)
	if err == nil || last && s.pg.Config.HasStandbySignal() { // the demotion cannot be undone; finalArchiveWork retries
		return nil
	}
	return fmt.Errorf("could not archive all WAL: %w", err)
}

// finalArchiveWork archives the last segment of a demoted primary, if that failed or the agent died before it.
func (s *serverData) finalArchiveWork(v *election.View) task.Work {
	const topic = "archive end"
	if !v.Policy.StandbyCluster || v.Policy.Remote.ConnURL != "" || v.Local.Role != pgstate.RoleStandby {
		s.SetProblems(topic)
		return nil
	}
	return func(ctx context.Context) error {
		if err := s.pg.Archive.ArchiveOwed(ctx); err != nil {
			s.SetProblems(topic, problem.New(problem.ArchiveIncomplete,
				"the archive has every commit, but not the shutdown checkpoint of this former primary: %v", err).
				WithRemedy("fix archive_command before you promote the other cluster, or this one cannot "+
					"follow it through the archive"))
		} else {
			s.SetProblems(topic)
		}
		return nil
	}
}

const (
	// finalArchiverTimeout is how long one call of archive_command may keep a primary that has shut down from exiting.
	finalArchiverTimeout = 5 * time.Second
	// finalArchiverStall applies instead when the agent stops and no other member could lead or archive the rest.
	// It counts from the last I/O of the command.
	finalArchiverStall = 15 * time.Second
)

// archiverWatch times the calls of archive_command after the shutdown checkpoint.
type archiverWatch struct {
	patient bool // finalArchiverStall applies
	call    postgres.ArchiverCall
	io      procfs.Activity
	since   election.Instant
}

// hung records the running call, if any, and its I/O. It reports whether the call has timed out.
func (w *archiverWatch) hung(now election.Instant, call postgres.ArchiverCall, io procfs.Activity) bool {
	sameCall := call.PID != 0 && call == w.call
	if !sameCall || w.patient && io != w.io {
		w.call = call
		w.io = io
		w.since = now
	}
	if w.patient {
		return now-w.since > finalArchiverStall
	}
	return now-w.since > finalArchiverTimeout
}
