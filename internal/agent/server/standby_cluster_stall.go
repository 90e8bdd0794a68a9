package server

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	stallInterval = 5 * time.Second
	// stallGrace is how long replay must have stood at one position before the cause is examined.
	stallGrace = 15 * time.Second
	// stallTimeout is how long the source may be unreachable. It covers a failover there, and a site switchover.
	stallTimeout = time.Minute
	// archiveProbeInterval limits the calls of restore_command while the source is idle.
	archiveProbeInterval = 30 * time.Second
)

// replayWatch is the state of stallWork.
type replayWatch struct {
	// watching keeps the task running after a promotion, until it has withdrawn its problem.
	watching      atomic.Bool
	position      pgstate.LSN
	since, probed election.Instant
}

// stallWork reports a standby leader that cannot advance. Its health checks pass and its standbys have no lag, so
// nothing else would show that the cluster is falling behind.
func (s *Server) stallWork(v *election.View) task.Work {
	const topic = "standby cluster"
	name := v.Self.Name
	local := v.Local
	remote := v.Policy.Remote.ConnURL
	w := &s.replay
	follows := v.LeaderLease.Held() && election.ReadOnlyStandby(*v) && v.Job.Kind != election.JobClone
	settings, cause := s.facts.CurrentSettings(), v.Result(election.JobCompare).Err
	recovery, section := settings.recoveryConf(v), settings.Dynamic.StandbyCluster
	restore, delayed := recovery["restore_command"], recovery["recovery_min_apply_delay"] != ""
	hasArchive := section != nil && section.RestoreCommand != "" // any other restore_command reads this cluster's own
	return func(ctx context.Context) error {
		now, replayed := s.Clock(), s.facts.lastObservation().ReplayLSN
		w.watching.Store(follows)
		if !follows || local.Streaming || replayed != w.position {
			w.position = replayed
			w.since = now
			w.probed = 0
			s.SetProblems(topic)
			return nil
		}
		if now-w.since < stallGrace || w.probed != 0 && now-w.probed < archiveProbeInterval {
			return nil
		}
		var err error
		w.probed = now
		if restore != "" && local.Timeline != 0 {
			err = s.pg.Archive.CanFollowArchive(ctx, restore, local.Timeline, replayed)
		}
		if delayed && errors.Is(err, postgres.ErrArchiveNotReplayed) {
			err = nil
		}
		overdue := now-w.since >= stallTimeout
		stalled := func(cause any) problem.Problem {
			return problem.New(problem.StandbyClusterStalled, "the standby cluster has stopped at %s: %v",
				replayed, cause)
		}
		switch {
		case errors.Is(err, postgres.ErrArchiveDiverged):
			s.SetProblems(topic, stalled(err).WithRemedy("rebuild it from its source: pghactl reinit %s", name))
		case overdue && remote != "" && !hasArchive:
			s.SetProblems(topic, stalled(cmp.Or(cause, "it cannot stream from the source")).
				WithRemedy("see pghactl why %s; if the source has removed the WAL, run pghactl reinit %[1]s", name))
		case overdue && err != nil:
			s.SetProblems(topic, stalled(err).
				WithRemedy("check restore_command and PostgreSQL's log; if the WAL has expired, run pghactl reinit %s",
					name))
		default:
			s.SetProblems(topic)
		}
		return nil
	}
}
