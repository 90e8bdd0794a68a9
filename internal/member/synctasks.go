package member

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// This file holds the two changes of synchronous_standby_names that no plan requests. They belong to the member, not to
// the agent's tasks, because they affect when a commit is acknowledged and must therefore run in the simulator.

// syncTaskTimeout limits one run of either task.
const syncTaskTimeout = 5 * time.Second

// ServerSync is the part of Server that the tasks for synchronous replication use.
type ServerSync interface {
	// LastObservation returns the latest observation of the server. It does not block.
	LastObservation() *postgres.Observation
	// CanAdmit reports whether o shows a standby that is excluded from confirming commits although it now follows the
	// primary's timeline. It does not block.
	CanAdmit(o postgres.Observation) bool
	// Admit lets those standbys confirm commits and returns their names.
	Admit(ctx context.Context, o postgres.Observation) (names []string, err error)
	// Preload writes setting on a standby and waits for its checkpointer to load it.
	Preload(ctx context.Context, setting pgstate.SyncSetting) (SyncProof, error)
	// SetPreloaded records that this run of the server has loaded a non-empty setting.
	SetPreloaded(run postgres.Incarnation)
	// Preloaded reports whether SetPreloaded was called for run and the setting has been kept since.
	Preloaded(run postgres.Incarnation) bool
}

// syncTask is a step that is canceled when the server leaves the role that it needs. Only the decision loop uses it.
type syncTask struct {
	Step
	cancel context.CancelFunc
}

func (t *syncTask) stop() {
	if t.cancel != nil {
		t.cancel()
		t.cancel = nil
	}
}

// syncTaskReady cancels a running task that no longer applies, and reports whether a new run may start.
func (ss *syncSet) syncTaskReady(t *syncTask, v *election.View, applies bool) bool {
	if !applies {
		t.stop()
	}
	return applies && ss.steps.mayBegin(&t.Step) && Managed(v.Policy.Sync.Mode, v.Store.Cluster.Sync)
}

// startSyncTask runs change, unless another change of synchronous_standby_names is in progress.
func (ss *syncSet) startSyncTask(t *syncTask, change func(context.Context) error) {
	t.stop() // releases the context of the previous run, which has ended
	ctx, cancel := ss.rt.WithTimeout(ss.rt.Context(), syncTaskTimeout)
	t.cancel = cancel
	ss.steps.onceHolding(&ss.steps.setSync, &t.Step, syncTaskTimeout, func(context.Context) error {
		return change(ctx)
	})
}

// admitStandbys lets standbys confirm commits once they follow this primary's timeline (docs/concepts/safety.md, hazard
// 21). It runs before the plan, because a change of the synchronous set would wait in vain for an excluded standby.
func (ss *syncSet) admitStandbys(v *election.View) {
	primary := v.Local.Server == election.ServerRunning && v.Local.Role == pgstate.RolePrimary
	if !ss.syncTaskReady(&ss.steps.admit, v, primary) {
		return
	}
	o := *ss.server.LastObservation()
	if !ss.server.CanAdmit(o) {
		return
	}
	ss.startSyncTask(&ss.steps.admit, func(ctx context.Context) error {
		names, err := ss.server.Admit(ctx, o)
		if len(names) > 0 {
			ss.log.Info("standbys follow the current timeline and may now confirm commits", zap.Strings("names", names))
		}
		ss.observer.observeNow(ctx) // the old observation would trigger the same change again
		return err
	})
}

// preloadSync keeps a non-empty synchronous_standby_names on a standby of a synchronous cluster, where it has no
// effect. Commits wait only once the checkpointer has loaded such a setting, so a later promotion does not have to wait
// for a busy checkpointer.
func (ss *syncSet) preloadSync(v *election.View) {
	idleStandby := v.Local.Server == election.ServerRunning && v.Local.Role == pgstate.RoleStandby &&
		v.Job.Kind == election.JobNone
	if !ss.syncTaskReady(&ss.steps.preload, v, idleStandby) {
		return
	}
	run := ss.server.LastObservation().Incarnation()
	if run.Checkpointer == 0 || ss.server.Preloaded(run) {
		return
	}
	setting := v.Local.Sync.Setting
	if setting.Wait == 0 {
		setting = pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{election.StrictPlaceholder}}
	}
	ss.startSyncTask(&ss.steps.preload, func(ctx context.Context) error {
		if ss.facts.Job.Kind != election.JobNone {
			return nil // a promotion that has started in the meantime loads its own setting
		}
		proof, err := ss.server.Preload(ctx, setting)
		if err != nil {
			return err
		}
		if !proof.Loaded && !proof.Applied {
			return errors.New(proof.Why)
		}
		ss.server.SetPreloaded(run)
		return nil
	})
}
