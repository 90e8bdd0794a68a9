package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// remoteOf returns the remote cluster of a standby cluster. It has the same roles and passwords as this one.

func remoteOf(s *config.StandbyCluster) election.Source {
	if s == nil || s.Host == "" {
		return election.Source{}
	}
	return election.Source{
		Name:    pgstate.RemoteCluster,
		ConnURL: "postgres://" + net.JoinHostPort(s.Host, strconv.Itoa(s.Port)),
	}
}

// remoteSlot returns the slot to use on the remote cluster, or "" (row C-165).
func (s *Settings) remoteSlot() string {
	if c := s.Dynamic.StandbyCluster; c != nil && c.PrimarySlotName != "" {
		return pgstate.SlotName(c.PrimarySlotName)
	}
	return ""
}

// discardTimeline returns the timeline on which an operator has allowed the primary to discard commits that the remote
// cluster lacks, or zero.
func discardTimeline(s *config.StandbyCluster) pgstate.Timeline {
	if s == nil {
		return 0
	}
	return pgstate.Timeline(max(0, s.DiscardTimeline))
}

// slotAt returns the slot to use on a source, or "".
func (s *Settings) slotAt(v *election.View, source string) string {
	if source == pgstate.RemoteCluster {
		return s.remoteSlot()
	}
	return slotAtSource(v)
}

// fileRole returns the role for which the configuration files are written.
func fileRole(v *election.View, standby bool) config.ServerRole {
	switch {
	case !standby:
		return config.RolePrimary
	case v.Policy.StandbyCluster && v.LeaderLease.Held():
		return config.RoleStandbyLeader
	default:
		return config.RoleReplica
	}
}

// recoveryConf returns the recovery settings. Only the standby leader gets standby_cluster's apply delay (row C-169).
func (s *Settings) recoveryConf(v *election.View) map[string]string {
	all, c := s.Effective.RecoveryConf, s.Dynamic.StandbyCluster
	if c == nil || c.RecoveryMinApplyDelay == "" || fileRole(v, true) != config.RoleStandbyLeader {
		return all
	}
	all = maps.Clone(all)
	all["recovery_min_apply_delay"] = c.RecoveryMinApplyDelay
	return all
}

// sourceOf returns a server to clone from or compare with. For the remote cluster it includes the slot.
func (s *Settings) sourceOf(name, connURL string) (postgres.Source, error) {
	src, err := postgres.ParseSource(name, connURL)
	if name == pgstate.RemoteCluster {
		src.Slot = s.remoteSlot()
	}
	return src, err
}

// referenceSource returns the server whose history is authoritative: the leader, or the remote cluster for a standby
// leader.
func referenceSource(v *election.View) (src election.Source, ok bool) {
	if v.LeaderLease.Held() && v.Policy.StandbyCluster {
		return v.Policy.Remote, v.Policy.Remote.ConnURL != ""
	}
	m, ok := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	return election.Source{Name: m.Name, ConnURL: m.ConnURL}, ok
}

// confirmDiverged checks again that the remote cluster cannot be followed, before the local data is replaced.
func (s *serverData) confirmDiverged(ctx context.Context, src postgres.Source) error {
	d, err := s.against.Divergence(ctx, src)
	if err == nil && d.Verdict != postgres.VerdictNeedsRewind && d.Verdict != postgres.VerdictNeedsClone {
		err = errors.New(d.Why)
	}
	if err != nil {
		return classified{
			election.ClassPeer, fmt.Errorf("could not confirm that a clone of the remote cluster is needed: %w", err),
		}
	}
	return nil
}

// canCloneRemote checks that the remote cluster can be cloned.
func (s *serverData) canCloneRemote(ctx context.Context, from election.Source) error {
	ctx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	err := s.settings().canRestore()
	if from.ConnURL != "" {
		var src postgres.Source
		src, err = postgres.ParseSource(from.Name, from.ConnURL)
		if err == nil {
			_, err = s.against.IdentifySource(ctx, src)
		}
	}
	if err != nil {
		err = fmt.Errorf("could not clone the remote cluster: %w", proc.WithHint(err))
		s.reportBootstrapFailure(err)
		return err
	}
	s.SetProblems("initdb")
	return nil
}

func (s *serverData) CopyRemote(ctx context.Context, from election.Source) error {
	if from.ConnURL == "" {
		return s.fillFrom(ctx, postgres.Source{}, 0, s.settings().Effective.RemoteMethods, true)
	}
	src, err := s.settings().sourceOf(from.Name, from.ConnURL)
	if err != nil {
		return err
	}
	info, err := s.against.IdentifySource(ctx, src)
	if err != nil {
		return err
	}
	return s.fillFrom(ctx, src, info.SystemID, s.settings().Effective.RemoteMethods, true)
}

// archiveOnly reports whether a standby cluster uses only the remote cluster's WAL archive and backups.
func archiveOnly(d config.Dynamic) bool {
	return d.StandbyCluster != nil && d.StandbyCluster.Host == ""
}

var errNoRestore = errors.New(
	"create_replica_methods has no method with no_leader, which is required without a source server",
)

// canRestore checks that a method can restore a backup of the remote cluster.
func (s *Settings) canRestore() error {
	errs := []error{errNoRestore}
	for _, m := range s.Effective.RemoteMethods {
		if !m.Sourceless() {
			continue
		}
		err := methodOf(m.Name, m.Method).CanRun()
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// fromRemoteBackup reports whether a clone replaces the data of a standby leader that has no server to clone.
func fromRemoteBackup(act election.Clone) bool {
	return act.Source == pgstate.RemoteCluster && act.ConnURL == ""
}

// canRebuildFromBackup is CanClone for such a clone.
func (s *serverData) canRebuildFromBackup(ctx context.Context, v *election.View) error {
	system, err := systemOf(v)
	if err := cmp.Or(err, s.settings().canRestore()); err != nil {
		return err
	}
	if methods := s.settings().Effective.RemoteMethods; methods[0].Name == config.RepositoryMethod && s.backups != nil {
		if _, err := s.backups.Replica(ctx, postgres.SourceInfo{SystemID: system}, s.ReportProgress); err != nil {
			return fmt.Errorf("%w: %w", errBackupSkipped, err)
		}
		_, err := s.checkSpace(ctx, v, postgres.Source{})
		return err
	}
	// Nothing shows beforehand that a script will succeed, and this may be the only copy at its site.
	space, _, err := s.measureSpace(ctx, v, postgres.Source{})
	if err == nil && election.PlanSpace(space).Disposition != election.DataPreserved {
		err = errors.New(
			"the old data could not be preserved while the replica method runs: free disk space, or stop " +
				"this member and empty its data directory",
		)
	}
	return err
}

// fillFrom clones into a directory without valuable data, using the first method that succeeds. bootstrap means that
// the result is a new cluster, which stays unfinished until Finish. Without a source, only no_leader methods are used.
func (s *serverData) fillFrom(
	ctx context.Context,
	src postgres.Source,
	system uint64,
	methods []config.ReplicaMethod,
	bootstrap bool,
) error {
	var errs []error
	for _, m := range methods {
		if src.Host == "" && !m.Sourceless() || ctx.Err() != nil {
			continue
		}
		err := s.clearPartial()
		if err == nil && m.Name == config.BaseBackupMethod {
			err = s.runBaseBackup(ctx, src, bootstrap)
		} else if err == nil {
			method := methodOf(m.Name, m.Method)
			method.KeepMarker = bootstrap
			err = s.runMethod(ctx, src, system, method)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		return errors.Join(errNoRestore, ctx.Err())
	}
	return errors.Join(errs...)
}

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
