package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// This file runs the user's commands for cloning and bootstrap, such as a restore with pgBackRest, WAL-G or Barman.

func methodOf(name string, m config.Method) postgres.Method {
	return postgres.Method{
		Name: name, Command: m.Command, NoParams: m.NoParams, Args: m.Args, Builtin: name == config.RepositoryMethod,
	}
}

// replicaMethods returns the clone methods for a source in the order to try (row H-101). If the last clone was
// unusable, for example because its backup was too old, pg_basebackup comes first.
func (s *Settings) replicaMethods(v *election.View, source string) []config.ReplicaMethod {
	methods := s.Effective.ReplicaMethods
	if source == pgstate.RemoteCluster || source == "" && archiveOnly(s.Dynamic) {
		methods = s.Effective.RemoteMethods
	}
	// After point-in-time recovery, the latest backup may be newer than the recovery target, and no server can start
	// from it.
	if !v.CloneWasUnusable() && v.Result(election.JobClone).Class != election.ClassData {
		return methods
	}
	var first, rest []config.ReplicaMethod
	for _, m := range methods {
		if m.Name == config.BaseBackupMethod {
			first = append(first, m)
		} else {
			rest = append(rest, m)
		}
	}
	return append(first, rest...)
}

// cloneMethodProblems returns a problem if no replica method can run here. Its program may have been uninstalled with
// Patroni, which would otherwise go unnoticed until a clone is needed.
func (s *Settings) cloneMethodProblems() []problem.Problem {
	var errs []error
	for _, m := range s.Effective.ReplicaMethods {
		err := methodOf(m.Name, m.Method).CanRun()
		if err == nil || m.Name == config.BaseBackupMethod {
			return nil
		}
		errs = append(errs, err)
	}
	return []problem.Problem{problem.New(problem.CloneBlocked,
		"postgresql.create_replica_methods: no method could clone this member: %v", errors.Join(errs...)).
		WithRemedy("install the missing program, or add basebackup to the list")}
}

// canRunAnyMethod returns an error if no replica method could clone from src.
func (s *serverData) canRunAnyMethod(ctx context.Context, v *election.View, src postgres.Source) error {
	var errs []error
	methods := s.settings().replicaMethods(v, src.Name)
	for _, m := range methods {
		if m.Name == config.RepositoryMethod && len(methods) > 1 {
			continue // it may find no backup, so the data is given up only if another method would work
		}
		err := methodOf(m.Name, m.Method).CanRun()
		if m.Name == config.BaseBackupMethod {
			_, err = s.canClone(ctx, v, src, v.Local.Streaming && v.Local.Upstream == src.Name)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// cloneWith clones the member with one method.
func (s *serverData) cloneWith(
	ctx context.Context, v *election.View, src postgres.Source, m config.ReplicaMethod,
) error {
	if m.Name == config.BaseBackupMethod {
		return s.baseBackup(ctx, v, src)
	}
	method := methodOf(m.Name, m.Method)
	if err := method.CanRun(); err != nil {
		return classified{election.ClassEnv, err}
	}
	var err error
	if method.InPlace, err = s.mayReuseData(ctx, v, src, m); err != nil {
		return err
	}
	if !method.InPlace {
		if err := s.makeSpace(ctx, v, src); err != nil {
			return err
		}
	}
	system, err := systemOf(v)
	if err != nil {
		return err
	}
	return s.runMethod(ctx, src, system, method)
}

func (s *serverData) runMethod(
	ctx context.Context, src postgres.Source, system uint64, method postgres.Method,
) (err error) {
	if method.Builtin {
		method.WALDir = s.pg.Cloner.WALDir(s.settings().Effective.BaseBackup)
		if method.Fill, err = s.replicaFromBackup(ctx, src); err != nil {
			return err
		}
	}
	method.Archive = s.settings().Effective.RecoveryConf["restore_command"] != ""
	s.detail("method " + method.Name)
	return s.pg.Cloner.CloneWithMethod(ctx, src, system, method)
}

// restore clones the member while there is no leader, with a no_leader method or from the remote cluster.
func (s *serverData) restore(ctx context.Context, v *election.View) error {
	system, err := systemOf(v)
	if err != nil {
		return err
	}
	var src postgres.Source
	methods := s.settings().replicaMethods(v, "")
	if r := v.Policy.Remote; r.ConnURL != "" {
		remote, err := s.settings().sourceOf(r.Name, r.ConnURL)
		if err == nil {
			_, err = s.verifySource(ctx, v, remote)
		}
		if err == nil {
			src, methods = remote, slices.Concat(s.settings().Effective.RemoteMethods, methods)
		} else if !v.Policy.MayRestore {
			return err
		}
	}
	return s.fillFrom(ctx, src, system, methods, false)
}

// systemOf returns the cluster's system identifier.
func systemOf(v *election.View) (uint64, error) {
	system, err := strconv.ParseUint(v.Store.Cluster.Initialize.SystemID, 10, 64)
	if err != nil {
		err = fmt.Errorf("invalid system identifier of the cluster: %w", err)
	}
	return system, err
}

// mayReuseData reports whether a keep_data method may work on the old data. That saves most of the transfer but
// overwrites the data, so data that may be unique or the last sound copy is preserved instead. Damaged data is not
// reused, because the method may not compare the content of files.
func (s *serverData) mayReuseData(
	ctx context.Context, v *election.View, src postgres.Source, m config.ReplicaMethod,
) (bool, error) {
	st, err := s.pg.Data.State()
	hasData := st == datadir.Cluster || st == datadir.Partial
	if err != nil || !hasData || !reusesData(v, m) {
		return false, err
	}
	unique, _, _, err := s.unique(ctx, v)
	if err != nil || unique != pgstate.No {
		s.Log.Warn("ignoring keep_data: the old data may contain transactions that the leader lacks, so it is "+
			"preserved before the clone", zap.String("method", m.Name), zap.Error(err))
		return false, err
	}
	var space election.Space
	err = s.checkLeader(ctx, v, src, &space)
	return err == nil && election.SoundCopyViolation(space) == "", err
}

// reusesData reports whether m works on the old data, provided that the leader has all of its transactions.
func reusesData(v *election.View, m config.ReplicaMethod) bool {
	return m.KeepData && m.Name != config.RepositoryMethod && v.Local.Damage == "" && !election.LeaderDamaged(v)
}

// initWithMethod bootstraps the cluster with bootstrap.method.
func (s *serverData) initWithMethod(ctx context.Context, b *config.Bootstrap) error {
	m := b.Methods[b.Method]
	s.detail("method " + b.Method)
	if err := s.prunePreserved(ctx); err != nil { // left by earlier attempts
		s.Log.Warn("could not remove data preserved by earlier bootstrap attempts", zap.Error(err))
	}
	method := methodOf(b.Method, m)
	if method.Builtin {
		var err error
		if method, err = s.dataSourceMethod(ctx); err != nil {
			return err
		}
		method.WALDir = s.pg.Cloner.WALDir(slices.Concat(s.settings().Effective.BaseBackup, b.InitDB))
	}
	return s.pg.Bootstrap.InitWithMethod(
		ctx,
		method,
		postgres.Recovery{Settings: m.RecoveryConf, KeepExisting: m.KeepExistingRecoveryConf},
	)
}

// BackupSource implements config.RepositoryMethod. Its methods only read the repository. They return a function that
// fills the empty data directory, or an error if no backup is suitable.
type BackupSource interface {
	// Replica selects a backup for a standby of upstream, which is zero if there is no server to clone.
	Replica(ctx context.Context, upstream postgres.SourceInfo, report postgres.Report) (postgres.Fill, error)
	// NewCluster selects a backup for bootstrap.data_source.
	NewCluster(ctx context.Context, report postgres.Report) (postgres.Fill, error)
	// CheckUnused returns an error unless the cluster's repository, if it has one, is known to be empty.
	CheckUnused(ctx context.Context) error
}

// SetBackupSource must be called before the member runs.
func (s *Server) SetBackupSource(b BackupSource) { s.backups = b }

var (
	errNoBackupSource = errors.New("this agent cannot restore backups")
	// errBackupSkipped means that the repository method was not tried, which is normal for a new or busy cluster.
	errBackupSkipped = errors.New("no suitable backup")
)

// ReportProgress describes the current step of the running job. done and total are in bytes.
func (s *serverData) ReportProgress(step string, done, total int64) {
	s.doing(step)
	s.progress.set(done, total)
}

// replicaFromBackup returns the method that restores a backup for a standby of src.
func (s *serverData) replicaFromBackup(ctx context.Context, src postgres.Source) (postgres.Fill, error) {
	if s.backups == nil {
		return nil, errNoBackupSource
	}
	var upstream postgres.SourceInfo
	if src.Host != "" {
		if _, spaces := s.pg.Data.Layout(); len(spaces) > 0 {
			return nil, fmt.Errorf("%w: only pg_basebackup keeps this member's locations of tablespaces", errBackupSkipped)
		}
		var err error
		if upstream, err = s.against.IdentifySource(ctx, src); err != nil {
			return nil, err
		}
	}
	fill, err := s.backups.Replica(ctx, upstream, s.ReportProgress)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBackupSkipped, err)
	}
	return fill, nil
}

// canInitDB checks that initdb can run, and that the empty database would not take the place of a lost cluster.
func (s *serverData) canInitDB(ctx context.Context, cfg *config.Config) error {
	checkCtx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	err := s.pg.Bootstrap.CheckInit(checkCtx, cfg.Bootstrap.InitDB, firstDynamic(cfg, nil).PostgresVersion)
	if err != nil || s.backups == nil {
		return err
	}
	return s.backups.CheckUnused(ctx)
}

// canRestore checks that bootstrap.data_source has a suitable backup. A listing that outlasts the check is no obstacle:
// the bootstrap job repeats it with more time, before it writes any data.
func (s *serverData) canRestore(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	if _, err := s.dataSourceMethod(ctx); ctx.Err() == nil {
		return err
	}
	return nil
}

// dataSourceMethod returns the method that restores bootstrap.data_source.
func (s *serverData) dataSourceMethod(ctx context.Context) (postgres.Method, error) {
	if s.backups == nil {
		return postgres.Method{}, errNoBackupSource
	}
	fill, err := s.backups.NewCluster(ctx, s.ReportProgress)
	return postgres.Method{Name: config.RepositoryMethod, Builtin: true, Fill: fill}, err
}

// readinessInterval is how often the data directory is checked for obstacles to a later clone or rewind.
const readinessInterval = 10 * time.Second

// checkCloneReadiness reports local conditions that would otherwise show only when a member has to be repaired. The
// logins are tested by checkAccess.
func (s *serverData) checkCloneReadiness(ctx context.Context) error {
	var found []problem.Problem
	dir, eff := s.pg.Data, s.settings().Effective
	blocked := func(what string, err error) {
		if err != nil {
			found = append(found, problem.New(problem.CloneBlocked, "%s: %v", what, err).
				WithRemedy("fix this before a member needs a clone"))
		}
	}
	blocked("a clone could not replace this member's data", dir.CheckReplaceable())
	if len(found) == 0 {
		blocked("a clone would fail or stop using a volume", dir.CheckMounts())
	}
	blocked("a base backup of this member would fail", dir.CheckCopyable(ctx))
	// The repository does not always have a suitable backup, so it is no substitute for pg_basebackup.
	if m := eff.ReplicaMethods; m[len(m)-1].Name == config.BaseBackupMethod &&
		(len(m) == 1 || m[0].Name == config.RepositoryMethod) {
		_, err := exec.LookPath(s.pg.Program("pg_basebackup"))
		blocked("this member could not be cloned", err)
	}
	if eff.UsePgRewind {
		found = append(found, s.rewindObstacles()...)
	}
	for _, rel := range slices.Sorted(maps.Values(dir.InnerTablespaces())) {
		found = append(found, problem.New(problem.TablespaceInDataDir,
			"tablespace %s is inside the data directory: pgha can clone it, but pg_rewind and backup tools may fail",
			dir.Path(rel)).WithRemedy("create a tablespace elsewhere, move the objects there, and drop this one"))
	}
	for _, path := range dir.Orphans() {
		found = append(found, problem.New(problem.OrphanedFiles,
			"%s holds files that a former data directory left behind", path).
			WithRemedy("delete that directory if no other cluster needs it"))
	}
	s.SetProblemsWhile("clone readiness", whileServerUp, found...)
	return nil
}

// rewindObstacles returns the local reasons why pg_rewind could not repair this member.
func (s *serverData) rewindObstacles() (found []problem.Problem) {
	if _, err := exec.LookPath(s.pg.Program("pg_rewind")); err != nil {
		found = append(found, problem.New(problem.RewindUnavailable, "pg_rewind could not run: %v", err).
			WithRemedy("install it, or disable use_pg_rewind"))
	}
	// pg_control keeps the previous value until a primary has run with the setting, as after an adoption.
	enabled := s.settings().Effective.Parameters["wal_log_hints"] == "on"
	if c, err := s.pg.Data.Control(); err == nil && !c.CanRewind() && !enabled {
		found = append(found, problem.New(problem.RewindUnavailable,
			"neither data checksums nor wal_log_hints are enabled, so a former primary needs a base backup").
			WithRemedy("enable wal_log_hints and restart, or disable use_pg_rewind"))
	}
	return found
}
