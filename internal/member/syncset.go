package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// Changes of the synchronous set. It has two parts: the server's synchronous_standby_names, and the sync key that
// defines the votes a quorum failover needs. No decision relies on either while a change to it is in flight.

const (
	// setSyncTimeout bounds one attempt to apply and prove a setting. An unproven setting is retried. Only an
	// overloaded server comes near this limit.
	setSyncTimeout = 15 * time.Second
	// syncLoadTimeout is how long a promotion waits for the server to load the synchronous standbys.
	syncLoadTimeout = 10 * time.Second
	// proofTimeout is how long a change of the sync key waits for a proof of ownership.
	proofTimeout = 500 * time.Millisecond
)

// syncFacts is the state of synchronous replication that the server itself does not report.
type syncFacts struct {
	// ServeFrom is the earliest time at which this member may pass the leader health check after a quorum failover. The
	// replaced leader has stopped passing it by then (hazard 12 in docs/development/proofs.md).
	ServeFrom election.Instant
	// Level belongs to the leader epoch that this member last tried to begin.
	Level election.CaughtUp
	// changing is the setting being applied, or nil.
	changing *pgstate.SyncSetting
	// endedAt is when the last change ended, successfully or not. An observation that began earlier may show the old
	// setting.
	endedAt election.Instant
	// copies lists the standbys of the last proven setting, with the data directory IDs that they had before the
	// barrier was read.
	copies []pgstate.Voter
	// sent holds the last set of each sync key value that was sent to replace the current one.
	sent []election.VoterSet
}

// syncSet changes synchronous_standby_names and the sync key.
type syncSet struct {
	*shared
	steps    *stepRunner
	health   *leaderHealth
	observer *observer
}

// Outdated reports whether an observation that began at the given time may show a setting that has since been replaced.
func (s *syncFacts) Outdated(began election.Instant) bool { return began < s.endedAt }

// overlay marks as unknown whatever a change in progress makes uncertain. A setting that is being written may take
// effect at any moment.
func (s *syncFacts) overlay(l *pgstate.LocalSync) {
	if l.Applied {
		l.DataIDs = s.copies
	}
	if s.changing == nil {
		return
	}
	l.Known = l.Known && s.changing.Equal(l.Setting)
	l.Applied = false
}

// Managed reports whether pgha controls synchronous_standby_names: a synchronous mode is configured, or the sync key of
// an earlier one still exists. The setting must not be cleared until that key is known to be deleted.
func Managed(mode election.SyncMode, published election.SyncState) bool {
	return mode != election.SyncOff || published.Active()
}

// Managed calls the function Managed with the current facts.
func (f *Facts) Managed() bool { return Managed(f.Policy.Sync.Mode, f.Known.Cluster.Sync) }

// changeSync starts applying a value of synchronous_standby_names. Until it ends, no value counts as being in effect,
// so anything published in that time must cover both the old and the new value.
func (ss *syncSet) changeSync(v *election.View, setting pgstate.SyncSetting) {
	if !ss.steps.begin(&ss.steps.setSync) {
		return
	}
	ss.facts.sync.changing = &setting
	key := v.Store.Cluster.Sync.ModRevision
	sent := v.Store.SyncWrite
	leaderRevision := v.LeaderLease.Revision
	ss.steps.run(&ss.steps.setSync, setSyncTimeout, func(ctx context.Context) error {
		defer func() { ss.facts.sync.changing = nil }()
		// Skip a setting that was derived from another sync key, or while a previous agent process's change of the
		// key may still be in flight.
		known := &ss.facts.Known
		if known.Cluster.Sync.ModRevision != key || known.SyncWrite != sent || ss.facts.ReleasePending(leaderRevision) {
			ss.rt.Sleep(ctx, PollInterval) // wait for the watch
			return nil
		}
		copies := election.VotersOfSetting(setting, known.Cluster)
		proof, err := ss.server.SetSync(ctx, setting)
		ss.endChange(setting, copies, proof, err)
		if err != nil {
			// the next observation reads the setting from the files
			return fmt.Errorf("could not set the synchronous standbys: %w", err)
		}
		if !proof.Applied && proof.Why != "" {
			ss.reporter.Result("synchronous standbys are set but not confirmed to be in effect yet: " + proof.Why)
		}
		ss.observer.observeNow(ctx)
		return nil
	})
}

func (ss *syncSet) endChange(setting pgstate.SyncSetting, copies []pgstate.Voter, proof SyncProof, err error) {
	ss.facts.sync.endedAt = ss.rt.Now()
	// earlier observations of the setting are obsolete
	ss.facts.Local.Sync.Known = false
	ss.facts.Local.Sync.Applied = false
	if err == nil && proof.Applied {
		ss.facts.sync.copies = copies
	}
	if err == nil && setting.Wait == 0 && !ss.facts.Managed() {
		ss.facts.InvalidateConfig() // the user controls the setting again
	}
}

// loadSync makes a standby load the setting before its promotion. Until the checkpointer has loaded it, the server
// would acknowledge commits that no standby has.
func (ss *syncSet) loadSync(ctx context.Context, setting pgstate.SyncSetting, ahead []string) error {
	ctx, cancel := ss.rt.WithTimeout(ctx, syncLoadTimeout)
	defer cancel()
	done, err := ss.server.LoadSync(ctx, setting, ahead)
	for err == nil && !done {
		var proof SyncProof
		proof, err = ss.server.SetSync(ctx, setting)
		done = proof.Loaded || proof.Applied || setting.Wait == 0
		if err == nil && !done && !ss.rt.Sleep(ctx, PollInterval) {
			return errors.New("PostgreSQL has not loaded the setting: " + proof.Why)
		}
	}
	return err
}

// writeSync changes the sync key, or deletes it if state is nil. Before sending, it records that the key may change at
// any moment, so no setting is derived from the current value until the snapshot shows a new one. The record is cleared
// if the write certainly failed and no earlier attempt may still succeed.
func (ss *syncSet) writeSync(v *election.View, state *election.SyncState) {
	leaderRevision, syncRevision := v.LeaderLease.Revision, v.Store.Cluster.Sync.ModRevision
	if ss.steps.written(&ss.steps.writeSync, "", v.Store.Cluster.Revision) || !ss.steps.begin(&ss.steps.writeSync) {
		return
	}
	next := election.SyncWrite{Sent: true, Over: syncRevision}
	fresh := ss.facts.Known.SyncWrite != next // otherwise an earlier attempt may still succeed
	ss.facts.Known.SyncWrite = next
	if fresh {
		ss.facts.sync.sent = nil
	}
	ss.steps.run(&ss.steps.writeSync, StoreTimeout, func(ctx context.Context) error {
		txn := dcs.DeleteSync(leaderRevision, syncRevision)
		if state != nil {
			txn = dcs.WriteSync(leaderRevision, syncRevision, *state)
			ss.boundBy(ctx, state)
		}
		err := ss.steps.write(ctx, &ss.steps.writeSync, "", txn)
		if fresh && errors.Is(err, dcs.ErrUnavailable) {
			ss.facts.Known.SyncWrite = election.SyncWrite{}
		}
		return err
	})
}

// boundBy makes a sync key that is about to be sent limit how long this member passes the leader health check. If it is
// the first key that permits a quorum failover, ownership is proven first, so that the check does not fail for lack of
// a recent proof.
func (ss *syncSet) boundBy(ctx context.Context, sent *election.SyncState) {
	set := lastSet(sent)
	if set == nil {
		return
	}
	started := ss.rt.Now()
	if _, voters := ss.health.lastQuorumHeartbeat(); !voters {
		ss.ProveNow()
		pctx, cancel := ss.rt.WithTimeout(ctx, proofTimeout)
		defer cancel()
		for ss.facts.Leader().Sent < started {
			if !ss.rt.Sleep(pctx, PollInterval) {
				break
			}
		}
	}
	ss.facts.sync.sent = append(ss.facts.sync.sent, *set)
	ss.ProveNow()
}

// This section holds the two changes of synchronous_standby_names that no plan requests. They belong to the member, not
// to the agent's tasks, because they affect when a commit is acknowledged and must therefore run in the simulator.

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

// admitStandbys lets standbys confirm commits once they follow this primary's timeline (docs/development/proofs.md, hazard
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
