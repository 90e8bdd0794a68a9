package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// The remote cluster that a standby cluster is a copy of. Its roles and passwords are those of this one.

func remoteOf(s *config.StandbyCluster) election.Source {
	if s == nil || s.Host == "" {
		return election.Source{}
	}
	return election.Source{Name: election.RemoteCluster, ConnURL: "postgres://" + net.JoinHostPort(s.Host, strconv.Itoa(s.Port))}
}

// remoteSlot is the slot to use there; empty: none (row C-165).
func (s *Settings) remoteSlot() string {
	if c := s.Dynamic.StandbyCluster; c != nil && c.PrimarySlotName != "" {
		return election.SlotName(c.PrimarySlotName)
	}
	return ""
}

// givesUp is the timeline of the primary that somebody who knew it allowed to give up what the remote cluster lacks; zero: none.
func givesUp(s *config.StandbyCluster) election.Timeline {
	if s == nil {
		return 0
	}
	return election.Timeline(max(0, s.GivesUp))
}

// slotAt is the slot to use at a source; empty: none.
func (s *Settings) slotAt(v *election.View, source string) string {
	if source == election.RemoteCluster {
		return s.remoteSlot()
	}
	return slotAtSource(v)
}

// fileRole is the role that the files are written for.
func fileRole(v *election.View, standby bool) config.ServerRole {
	switch {
	case !standby:
		return config.RolePrimary
	case v.Policy.StandbyCluster && v.Own.Held():
		return config.RoleStandbyLeader
	default:
		return config.RoleReplica
	}
}

// recoveryConf is restore_command and the like, with the delay that the leader of a standby cluster alone has (row C-169).
func (s *Settings) recoveryConf(v *election.View) map[string]string {
	all, c := s.Effective.RecoveryConf, s.Dynamic.StandbyCluster
	if c == nil || c.RecoveryMinApplyDelay == "" || fileRole(v, true) != config.RoleStandbyLeader {
		return all
	}
	all = maps.Clone(all)
	all["recovery_min_apply_delay"] = c.RecoveryMinApplyDelay
	return all
}

// sourceOf is a server to copy from or to compare with. At the remote cluster that is done with the slot there.
func (s *Settings) sourceOf(name, connURL string) (postgres.Source, error) {
	src, err := postgres.ParseSource(name, connURL)
	if name == election.RemoteCluster {
		src.Slot = s.remoteSlot()
	}
	return src, err
}

// judge is whose history counts: the leader's, and for the leader of a standby cluster the remote cluster's.
func judge(v *election.View) (src election.Source, ok bool) {
	if v.Own.Held() && v.Policy.StandbyCluster {
		return v.Policy.Remote, v.Policy.Remote.ConnURL != ""
	}
	m, ok := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	return election.Source{Name: m.Name, ConnURL: m.ConnURL}, ok
}

// stillParted looks again whether the remote cluster cannot be followed, before the data here is given up for a copy of it.
func (s *serverData) stillParted(ctx context.Context, src postgres.Source) error {
	d, err := s.against.Divergence(ctx, src)
	if err == nil && d.Verdict != postgres.VerdictNeedsRewind && d.Verdict != postgres.VerdictNeedsClone {
		err = errors.New(d.Why)
	}
	if err != nil {
		return classified{election.ClassPeer, fmt.Errorf("the remote cluster is not copied: %w", err)}
	}
	return nil
}

// canCopyRemote says why no copy of the remote cluster could be made here.
func (s *serverData) canCopyRemote(ctx context.Context, from election.Source) error {
	ctx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	err := s.settings().canRestore()
	if from.ConnURL != "" {
		var src postgres.Source
		if src, err = postgres.ParseSource(from.Name, from.ConnURL); err == nil {
			_, err = s.against.IdentifySource(ctx, src)
		}
	}
	if err != nil {
		err = fmt.Errorf("the remote cluster cannot be copied: %w", proc.WithHint(err))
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

// archiveAlone says that a standby cluster gets its log from the archive of the remote one, and its data from a backup.
func archiveAlone(d config.Dynamic) bool {
	return d.StandbyCluster != nil && d.StandbyCluster.Host == ""
}

var errNoRestore = errors.New("no method of create_replica_methods can do without a source (no_leader)")

// canRestore says why no method could make a copy of the remote cluster from its backup.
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

// fillFrom fills a directory that holds nothing of worth with a copy, by the first method that can. made: it is a new cluster, which is unfinished
// until Finish. Without a source only those count that need none.
func (s *serverData) fillFrom(ctx context.Context, src postgres.Source, system uint64, methods []config.ReplicaMethod, made bool) error {
	var errs []error
	for _, m := range methods {
		if src.Host == "" && !m.Sourceless() || ctx.Err() != nil {
			continue
		}
		err := s.clearPartial()
		if err == nil && m.Name == config.BaseBackupMethod {
			err = s.copyFrom(ctx, src, made)
		} else if err == nil {
			method := methodOf(m.Name, m.Method)
			method.KeepMark = made
			err = s.cloneBy(ctx, src, system, method)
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
