package server

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

// archiveTime is how long the cluster does without this member for the sake of its archive.
const archiveTime = 5 * election.Minute

// ArchiveLeft brings to the archive what the own archiver had not done when this server, which is down, ended as a primary:
// whatever comes next removes it here, and the leader takes it for archived. A leader that goes, or a stop of the agent,
// is more urgent. The result tells what is missing, once it is certain that the files go: a job that ends before that tries again.
func (s *serverData) ArchiveLeft(ctx context.Context, v *election.View) (tell func()) {
	nothing := func() {}
	names, err := s.pg.Unarchived()
	if err != nil {
		s.Log.Warn("not known whether there is WAL to archive", zap.Error(err))
	}
	leader, ok := judge(v)
	if len(names) == 0 || !ok {
		return nothing
	}
	ctx, done := s.steps.WhileLed(ctx, v, archiveTime)
	defer done()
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

func (s *serverData) archiveCommon(ctx context.Context, names []string, leader election.Source) (left int, err error) {
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return len(names), err
	}
	d, err := s.against.Divergence(ctx, src)
	if err != nil {
		return len(names), err
	}
	return s.pg.ArchiveLeft(ctx, names, d)
}

func (s *serverData) CanArchive(ctx context.Context) error {
	if section := s.settings().Dynamic.StandbyCluster; section == nil || section.RestoreCommand == "" {
		return errors.New("standby_cluster names neither a host nor a restore_command")
	}
	if err := s.pg.CanArchive(ctx, logFile(s.pg.Options())); err != nil {
		return fmt.Errorf("standby_cluster names no host, so the other cluster needs the archive: %w", err)
	}
	return nil
}

func (s *serverData) ArchiveAll(ctx context.Context, last bool) error {
	err := s.pg.ArchiveAll(ctx, last)
	if err == nil || last && s.pg.HasStandbySignal() { // there is no way back: owedWork goes on with it
		return nil
	}
	return fmt.Errorf("the archive lacks some of the WAL: %w", err)
}

// owedWork brings the last segment of a primary that has stepped down to the archive, where that failed or its agent died.
func (s *serverData) owedWork(v *election.View) task.Work {
	const topic = "archive end"
	if !v.Policy.StandbyCluster || v.Policy.Remote.ConnURL != "" || v.Local.Role != election.RoleStandby {
		s.SetProblems(topic)
		return nil
	}
	return func(ctx context.Context) error {
		if err := s.pg.ArchiveOwed(ctx); err != nil {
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
