package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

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
