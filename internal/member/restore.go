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
	// RestoreState returns the restore record, without Paused. It is called with the lock held.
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
func (dj *dataJobs) restoreToTarget(ctx context.Context, v *election.View) error {
	r := v.Store.Cluster.Restore
	if v.Result(election.JobRestore).For != r.ID {
		dj.facts.ForgetResult(election.JobRestore) // failures of an earlier restore
	}
	if v.Local.Restore.ID != r.ID {
		if err := dj.beginRestore(ctx, v); err != nil {
			return fmt.Errorf("could not begin the restore: %w", err)
		}
	}
	// A server that is no longer a standby was resumed past the target by a user.
	damaged := v.Local.Data != election.DataCluster || !v.Local.Signal
	for restart, clean := damaged, false; ; damaged = false {
		if restart {
			var plan stopPlan
			if clean {
				plan = dj.stopper.cleanStop()
			}
			if err := dj.stopper.stop(ctx, plan); err != nil {
				return err
			}
		}
		err := dj.startRestored(ctx, damaged)
		if err == nil {
			restart, clean, err = dj.restorer.AwaitTarget(ctx)
		}
		if err != nil {
			return err
		}
		if !restart {
			return dj.files.setUpstream(ctx, v, Upstream{}) // the server no longer needs the archive
		}
	}
}

// startRestored starts the server on the restored data, unless it is running.
func (dj *dataJobs) startRestored(ctx context.Context, damaged bool) error {
	if !dj.Fencer.IsDown() {
		return nil
	}
	if err := dj.restorer.PrepareData(ctx, damaged); err != nil {
		return err
	}
	dj.observer.observeNow(ctx)
	return dj.starter.startStandby(ctx, dj.now(), Upstream{})
}

// beginRestore takes this member out of service. Its data is unchanged until the record is written.
func (dj *dataJobs) beginRestore(ctx context.Context, v *election.View) error {
	if err := dj.restorer.CanRestore(ctx, v); err != nil {
		return err
	}
	dj.jobs.setJobState(election.StateRestoringToTarget)
	if err := dj.stopper.stop(ctx, dj.stopper.unlessHung(ctx, v, dj.stopper.cleanStop())); err != nil {
		return err
	}
	if err := dj.voter.voidVote(ctx, true); err != nil {
		return err
	}
	res, err := dj.apply(ctx, dcs.BeginRestore(v.Store.Cluster))
	if err != nil {
		return err
	}
	if !res.Done {
		return errLeaderChanged
	}
	if err := dj.restorer.BeginRestore(v.Store.Cluster.Restore); err != nil {
		return err
	}
	dj.log.Warn("taking this member out of service for point-in-time recovery",
		zap.Int64("restore", v.Store.Cluster.Restore.ID))
	dj.observer.observeNow(ctx)
	return nil
}

// endRestore returns this member to the usual rules.
func (dj *dataJobs) endRestore(ctx context.Context, v *election.View, act election.EndRestore) error {
	if act.Stop {
		if err := dj.stopper.stop(ctx, dj.stopper.unlessHung(ctx, v, dj.stopper.cleanStop())); err != nil {
			return fmt.Errorf("could not end the restore: %w", err)
		}
	}
	if err := dj.restorer.EndRestore(); err != nil {
		return fmt.Errorf("could not end the restore: %w", err)
	}
	dj.facts.Local.Divergence = election.DivergenceUnknown // any comparison was made with the previous data
	dj.facts.Results = dj.facts.Results.Without(election.JobRestore, election.JobStart, election.JobCompare,
		election.JobRewind)
	return nil
}
