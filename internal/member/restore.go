package member

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Restorer performs the local steps of a point-in-time recovery. While it has a record, Server.Configure must give a
// standby the recovery target.
type Restorer interface {
	// RestoreState returns the restore record, without Paused. It performs no I/O.
	RestoreState() election.LocalRestore
	// CanRestore checks the preconditions before the server is stopped or any data is modified.
	CanRestore(ctx context.Context, v *election.View) error
	// BeginRestore durably writes the record for r.
	BeginRestore(r election.Restore) error
	// PrepareData makes the data directory ready to start, by copying the backup if that remains to be done or if
	// damaged is true. The server must be down.
	PrepareData(ctx context.Context, damaged bool) error
	// AwaitTarget waits until the started server has paused at the target, or must be restarted in order to get there.
	// clean selects a fast shutdown instead of an immediate one.
	AwaitTarget(ctx context.Context) (restart, clean bool, err error)
	// EndRestore removes the record.
	EndRestore() error
}

// restoreToTarget performs the remaining steps of a restore. The record shows which ones are done, so the job may be
// interrupted anywhere.
func (m *Member) restoreToTarget(ctx context.Context, v *election.View) error {
	r := v.Store.Cluster.Restore
	if v.Result(election.JobRestore).For != r.ID {
		m.With(func() { m.ForgetResult(election.JobRestore) }) // failures of an earlier restore
	}
	if v.Local.Restore.ID != r.ID {
		if err := m.beginRestore(ctx, v); err != nil {
			return fmt.Errorf("could not begin the restore: %w", err)
		}
	}
	// A server that is no longer a standby was resumed past the target by a user.
	damaged := v.Local.Data != election.DataCluster || !v.Local.Signal
	for restart, clean := damaged, false; ; damaged = false {
		if restart {
			var plan stopPlan
			if clean {
				plan = m.cleanStop()
			}
			if err := m.stop(ctx, plan); err != nil {
				return err
			}
		}
		err := m.startRestored(ctx, damaged)
		if err == nil {
			restart, clean, err = m.restorer.AwaitTarget(ctx)
		}
		if err != nil {
			return err
		}
		if !restart {
			return m.setUpstream(ctx, v, Upstream{}) // the server no longer needs the archive
		}
	}
}

// startRestored starts the server on the restored data, unless it is running.
func (m *Member) startRestored(ctx context.Context, damaged bool) error {
	if !m.Fencer.IsDown() {
		return nil
	}
	if err := m.restorer.PrepareData(ctx, damaged); err != nil {
		return err
	}
	m.ObserveNow(ctx)
	return m.startStandby(ctx, m.now(), Upstream{})
}

// beginRestore takes this member out of service. Its data is unchanged until the record is written.
func (m *Member) beginRestore(ctx context.Context, v *election.View) error {
	if err := m.restorer.CanRestore(ctx, v); err != nil {
		return err
	}
	m.setJobState(election.StateRestoringToTarget)
	if err := m.stop(ctx, m.unlessHung(ctx, v, m.cleanStop())); err != nil {
		return err
	}
	if err := m.voidVote(ctx, true); err != nil {
		return err
	}
	res, err := m.apply(ctx, dcs.BeginRestore(v.Store.Cluster))
	if err != nil {
		return err
	}
	if !res.Done {
		return errLeaderChanged
	}
	if err := m.restorer.BeginRestore(v.Store.Cluster.Restore); err != nil {
		return err
	}
	m.log.Warn("taking this member out of service for point-in-time recovery",
		zap.Int64("restore", v.Store.Cluster.Restore.ID))
	m.ObserveNow(ctx)
	return nil
}

// endRestore returns this member to the usual rules.
func (m *Member) endRestore(ctx context.Context, v *election.View, act election.EndRestore) error {
	if act.Stop {
		if err := m.stop(ctx, m.unlessHung(ctx, v, m.cleanStop())); err != nil {
			return fmt.Errorf("could not end the restore: %w", err)
		}
	}
	if err := m.restorer.EndRestore(); err != nil {
		return fmt.Errorf("could not end the restore: %w", err)
	}
	m.With(func() {
		m.Local.Divergence = election.DivergenceUnknown // any comparison was made with the previous data
		m.Results = m.Results.Without(election.JobRestore, election.JobStart, election.JobCompare, election.JobRewind)
	})
	return nil
}

// readRestore adds the restore record to an observation. The caller must hold the lock.
func (m *Member) readRestore(s *Observation) {
	if m.restorer == nil {
		return
	}
	s.Restore = m.restorer.RestoreState()
	if o := s.Response; s.Restore.Reached && o != nil && o.ReplayPaused == "paused" {
		// The WAL on disk continues past the target, but a promotion does not replay it.
		s.Restore.Paused, s.LSN = true, o.ReplayLSN
	}
}
