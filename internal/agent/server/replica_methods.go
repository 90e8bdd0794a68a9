package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/problem"
)

// Copies and clusters made by commands of the user's: from a backup of pgBackRest, WAL-G or Barman, say.

func methodOf(name string, m config.Method) postgres.Method {
	return postgres.Method{Name: name, Command: m.Command, NoParams: m.NoParams, Args: m.Args}
}

// replicaMethods are the ways to make a copy of a source, in the order in which they are tried (row H-101). If the last copy was of no use,
// such as one from a backup that is too old, pg_basebackup comes first.
func (s *Settings) replicaMethods(v *election.View, source string) []config.ReplicaMethod {
	methods := s.Effective.ReplicaMethods
	if source == election.RemoteCluster || source == "" && archiveAlone(s.Dynamic) {
		methods = s.Effective.RemoteMethods
	}
	// The latest backup may be younger than the point in time that the cluster was taken back to: no server starts on a copy of that.
	if !v.CopyWasUseless() && v.Result(election.JobClone).Class != election.ClassData {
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

// whyNoCopy says that none of the methods can run here. Their programs may have gone with another manager, and nobody would hear of it before a copy is
// needed.
func (s *Settings) whyNoCopy() []problem.Problem {
	var errs []error
	for _, m := range s.Effective.ReplicaMethods {
		err := methodOf(m.Name, m.Method).CanRun()
		if err == nil || m.Name == config.BaseBackupMethod {
			return nil
		}
		errs = append(errs, err)
	}
	return []problem.Problem{problem.New(problem.CloneMethodUnavailable,
		"postgresql.create_replica_methods: no method could clone this member: %v", errors.Join(errs...)).
		WithRemedy("install the missing program, or add basebackup to the list")}
}

// canMake says why none of the methods could make a copy here.
func (s *serverData) canMake(ctx context.Context, v *election.View, src postgres.Source) error {
	var errs []error
	for _, m := range s.settings().replicaMethods(v, src.Name) {
		err := methodOf(m.Name, m.Method).CanRun()
		if m.Name == config.BaseBackupMethod {
			_, err = s.canCopy(ctx, v, src, v.Local.Streaming && v.Local.Upstream == src.Name)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// copyBy makes the copy by one method.
func (s *serverData) copyBy(ctx context.Context, v *election.View, src postgres.Source, m config.ReplicaMethod) error {
	if m.Name == config.BaseBackupMethod {
		return s.baseBackup(ctx, v, src)
	}
	method := methodOf(m.Name, m.Method)
	if err := method.CanRun(); err != nil {
		return classified{election.ClassEnv, err}
	}
	var err error
	if method.InPlace, err = s.mayWorkOnOld(ctx, v, src, m); err != nil {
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
	return s.cloneBy(ctx, src, system, method)
}

func (s *serverData) cloneBy(ctx context.Context, src postgres.Source, system uint64, method postgres.Method) error {
	method.Archive = s.settings().Effective.RecoveryConf["restore_command"] != ""
	s.detail("method " + method.Name)
	return s.pg.CloneBy(ctx, src, system, method)
}

// restore makes a copy while nobody leads: by the methods that need no leader, or of the remote cluster.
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
			_, err = s.proveSource(ctx, v, remote)
		}
		if err == nil {
			src, methods = remote, slices.Concat(s.settings().Effective.RemoteMethods, methods)
		} else if !v.Policy.MayRestore {
			return err
		}
	}
	return s.fillFrom(ctx, src, system, methods, false)
}

// systemOf is the system identifier of this cluster.
func systemOf(v *election.View) (uint64, error) {
	system, err := strconv.ParseUint(v.Store.Cluster.Initialize.SystemID, 10, 64)
	if err != nil {
		err = fmt.Errorf("the cluster's system: %w", err)
	}
	return system, err
}

// mayWorkOnOld says that a method gets the old data to work on (keep_data): it saves most of the transfer, and is the end of that data. Where
// something could be lost with it, it is moved aside as for any other copy.
func (s *serverData) mayWorkOnOld(ctx context.Context, v *election.View, src postgres.Source, m config.ReplicaMethod) (bool, error) {
	st, err := s.pg.Data.State()
	if err != nil || !m.KeepData || st != datadir.Cluster && st != datadir.Partial {
		return false, err
	}
	unique, _, _, err := s.unique(ctx, v)
	if err != nil || unique != election.No {
		s.Log.Warn("the old data may have something that the leader lacks: it is moved aside, and not kept for the method", zap.String("method", m.Name), zap.Error(err))
		return false, err
	}
	return true, errors.Join(s.steps.StillDestructive(ctx, v), s.proveSources(ctx, v, src))
}

// initBy makes the new cluster by the method that bootstrap.method names.
func (s *serverData) initBy(ctx context.Context, b *config.Bootstrap) error {
	m := b.Methods[b.Method]
	s.detail("method " + b.Method)
	if err := s.pruneRetired(ctx); err != nil { // of earlier tries
		s.Log.Warn("old data not removed", zap.Error(err))
	}
	return s.pg.InitBy(ctx, methodOf(b.Method, m), postgres.Recovery{Settings: m.RecoveryConf, AsLeft: m.KeepExistingRecoveryConf})
}
