package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

const (
	// startTimeout is how long a start job waits. A server that is still in recovery then continues, and the rules
	// decide what follows.
	startTimeout = 5 * time.Second
	// followTimeout allows for a history comparison of about thirty round trips to another continent.
	followTimeout = 15 * time.Second
)

// starter starts, restarts and promotes the server, and changes its upstream.
type starter struct {
	*shared
	steps     *stepRunner
	storeView *storeView
	deadline  *fencerDeadline
	observer  *observer
	jobs      *jobRunner
	files     *configFiles
	voter     *voter
	syncSet   *syncSet
	stopper   *stopper
}

// follow switches the running standby to another upstream. It compares their histories first, because equal timeline
// numbers do not imply equal history (hazard 10 in docs/development/proofs.md). The rules handle a divergence.
func (sa *starter) follow(ctx context.Context, v *election.View, act election.Follow) error {
	ctx, done := sa.storeView.whileSameLeader(ctx, v, followTimeout) // stop early if the leader changes
	defer done()
	if act.Upstream == "" || election.MustUnfollowFirst(*v, act.Upstream) {
		if err := sa.files.setUpstream(ctx, v, Upstream{}); err != nil {
			return err
		}
	}
	if act.Upstream == "" {
		return nil
	}
	if v.Local.Server == election.ServerRunning {
		found, err := sa.server.MayFollow(ctx, v, act)
		if err != nil {
			if found.Verdict != election.DivergenceUnknown {
				// a problem of the upstream is no verdict on the local data
				sa.observer.takeComparison(v, found)
			}
			if act.Upstream == v.Self.Tags.ReplicateFrom {
				sa.facts.failedUpstream = election.MemberSince{Name: act.Upstream, Since: sa.rt.Now()}
			}
			return fmt.Errorf("could not follow %s: %w", act.Upstream, err)
		}
	}
	if err := sa.voter.voidVote(ctx, false); err != nil {
		return err
	}
	if err := sa.files.setUpstream(ctx, v, Upstream{Name: act.Upstream, ConnURL: act.ConnURL}); err != nil {
		return err
	}
	sa.ObserveSoon()
	return nil
}

// startStandby starts the server as a standby.
func (sa *starter) startStandby(ctx context.Context, v *election.View, up Upstream) error {
	sa.jobs.setJobState(election.StateStarting)
	if err := sa.revertPrograms(ctx, v); err != nil {
		return err
	}
	if up.ConnURL != "" {
		if err := sa.voter.voidVote(ctx, false); err != nil {
			return fmt.Errorf("could not start PostgreSQL as a standby: %w", err)
		}
	}
	write := func() error {
		_, err := sa.files.writeFiles(v, true, up)
		return err
	}
	if err := write(); err != nil {
		return fmt.Errorf("could not start PostgreSQL as a standby: %w", err)
	}
	if sa.Fencer.IsDown() {
		if err := sa.server.BeforeStandby(ctx, v, up); err != nil {
			return fmt.Errorf("could not start PostgreSQL as a standby: %w", err)
		}
		if sa.facts.Local.Divergence == election.DivergenceIncomplete {
			sa.facts.Local.Divergence = election.DivergenceNone // the record has been discarded
		}
	}
	sa.server.RenewFencer(ctx)
	err := sa.server.StartWithFallback(ctx, func() error { return sa.launch(ctx, fencer.StartSpec{}) }, write)
	if errors.Is(err, fencer.ErrRunning) || errors.Is(err, fencer.ErrBusy) {
		return errors.Join(err, sa.files.forgetUpstream()) // a server was already running and has not read the files
	}
	return err
}

// startPrimary arms the fencer and starts a former primary as a primary again.
func (sa *starter) startPrimary(ctx context.Context, v *election.View) error {
	sa.jobs.setJobState(election.StateStarting)
	write := func() error {
		_, err := sa.files.writeFiles(v, false, Upstream{})
		return err
	}
	if err := write(); err != nil {
		return fmt.Errorf("could not start PostgreSQL as the primary: %w", err)
	}
	arm, err := sa.deadline.ensureArmed(ctx)
	if err != nil {
		return fmt.Errorf("could not start PostgreSQL as the primary: %w", err)
	}
	return sa.server.StartWithFallback(ctx, func() error {
		return sa.launch(ctx, fencer.StartSpec{Primary: true, Arm: arm})
	}, write)
}

// launch starts the postmaster and waits until it accepts connections or exits, for at most startTimeout.
func (sa *starter) launch(ctx context.Context, spec fencer.StartSpec) error {
	spec, err := sa.server.StartSpec(spec, false)
	if err != nil {
		return err
	}
	sa.facts.unread = false // the server reads the current files, but may miss a change that is made meanwhile
	if err := sa.Fencer.start(ctx, spec); err != nil {
		sa.facts.unread = true
		return fmt.Errorf("could not start PostgreSQL: %w", err)
	}
	sa.facts.restartPending = false
	accepts, err := sa.awaitAccepting(ctx, sa.rt.Now()+startTimeout)
	if err == nil && !accepts {
		sa.log.Info("PostgreSQL is still starting")
		sa.observer.lateStart = true
	}
	return err
}

// awaitAccepting waits until a started server accepts connections or until the given time. Zero means no limit.
func (sa *starter) awaitAccepting(ctx context.Context, until election.Instant) (bool, error) {
	for {
		switch {
		case sa.Fencer.IsDown():
			return false, sa.server.StartFailure()
		case sa.server.Accepts(ctx):
			sa.server.Started()
			return true, nil
		case until != 0 && sa.rt.Now() >= until:
			return false, nil
		case !sa.rt.Sleep(ctx, PollInterval):
			return false, ctx.Err()
		}
	}
}

// promote arms the fencer, promotes the server, and returns when it is a primary.
func (sa *starter) promote(ctx context.Context, v *election.View, act election.Promote) error {
	started := sa.rt.Now()
	arm, err := sa.deadline.ensureArmed(ctx)
	if err == nil {
		err = sa.server.BeforePromotion(ctx)
	}
	if err == nil {
		err = sa.readyToLead(ctx, v, act.Sync)
	}
	ready := sa.rt.Now()
	if err == nil {
		err = sa.Fencer.promote(ctx, arm)
	}
	if err == nil {
		err = sa.server.AwaitPromotion(ctx)
	}
	if err != nil {
		return fmt.Errorf("could not promote PostgreSQL: %w", err)
	}
	sa.log.Info("promoted to primary", zap.Duration("prepared", ready-started),
		zap.Duration("recovery_ended", sa.rt.Now()-ready))
	sa.observer.observeNow(ctx)
	sa.reporter.Publish()
	// Clients do not wait for the primary's configuration to be written.
	changed, err := sa.files.writeFiles(v, false, Upstream{})
	if err == nil && changed.Files {
		err = sa.files.reload(ctx)
	}
	if err != nil {
		sa.log.Warn("could not apply the primary's configuration after the promotion", zap.Error(err))
	}
	return nil
}

// readyToLead prepares a standby right before its promotion. It sets the synchronous standbys, so that the set is never
// empty by accident (hazards 3 and 13 in docs/development/proofs.md), and reserves the timeline of this leader epoch
// (hazard 10).
func (sa *starter) readyToLead(ctx context.Context, v *election.View, setting pgstate.SyncSetting) error {
	now, err := sa.seenEpoch(ctx)
	if err != nil {
		return err
	}
	if Managed(now.Policy.Sync.Mode, now.Store.Cluster.Sync) {
		if published := now.SyncForPromotion(); !published.Equal(setting) {
			sa.log.Info(
				"synchronous standbys for the promotion have changed since the decision",
				zap.Stringer("to", published),
				zap.Stringer("from", setting),
			)
			setting = published
		}
		// A change that began before this leader epoch must not overwrite this setting.
		if err := sa.steps.await(ctx, &sa.steps.setSync); err != nil {
			return err
		}
		defer sa.steps.unhold(&sa.steps.setSync)
		level := sa.facts.sync.Level
		if err := sa.syncSet.loadSync(ctx, setting, level.MayBeAhead(*now, setting.Names)); err != nil {
			return fmt.Errorf("could not set the synchronous standbys: %w", err)
		}
	}
	epoch := now.Store.Cluster.LeaderEpoch
	switch {
	case epoch.Holder != v.Self.Name:
		sa.log.Warn(
			"promoting without a reserved timeline number: the leader epoch in the consensus store belongs to "+
				"another member",
			zap.String("epoch_of", epoch.Holder),
		)
		return nil
	case epoch.NextTimeline <= v.Local.Timeline:
		return fmt.Errorf("timeline %d, which is reserved for this leader epoch, is already in use", epoch.NextTimeline)
	}
	sa.files.writing.Lock() // wait for writers of the standby's files, which clear the reservation
	defer sa.files.writing.Unlock()
	return sa.server.ReserveTimeline(ctx, v.Local.Timeline, epoch.NextTimeline)
}

// watchLagTimeout is how long the watch may take to show a write before the store is read directly.
const watchLagTimeout = 200 * time.Millisecond

// seenEpoch returns a View that includes this member's leader epoch and the synchronous set published with it. On a
// slow network the watch can lag by seconds; the store is then read directly.
func (sa *starter) seenEpoch(ctx context.Context) (*election.View, error) {
	for until := sa.rt.Now() + watchLagTimeout; ; {
		v := sa.now()
		// Do not use the cluster's revision: a read of only the leader key may have advanced it.
		if v.Store.Revision >= v.LeaderLease.Revision {
			return v, nil
		}
		if sa.rt.Now() < until && sa.rt.Sleep(ctx, PollInterval) {
			continue
		}
		ctx, cancel := sa.rt.WithTimeout(ctx, StoreTimeout)
		defer cancel()
		c, err := sa.store.Load(ctx)
		if err != nil {
			return v, fmt.Errorf("could not read the new leader epoch from the consensus store: %w", err)
		}
		v.Store.Cluster = c
		v.Store.Revision = c.Revision
		return v, nil
	}
}

// restart stops the server and starts it again in the same role.
func (sa *starter) restart(ctx context.Context, v *election.View, act election.RestartServer) (err error) {
	defer func() {
		outcome := ""
		if err != nil {
			outcome = err.Error()
		}
		sa.jobs.finishCommand(act.Command, outcome)
	}()
	if err := sa.server.CanRestart(ctx, v); err != nil {
		return err
	}
	if err := sa.jobs.startCommand(act.Command); err != nil {
		return err
	}
	primary := v.Local.Role == pgstate.RolePrimary
	hooks := sa.stopper.planRestart(v, act)
	defer func() { hooks.end(err) }()
	if err := hooks.around(ctx, func(ctx context.Context) error {
		if primary && v.Local.Server == election.ServerRunning {
			if err := sa.stopper.awaitCheckpoint(ctx); err != nil && act.Command != 0 {
				return err
			}
		}
		return nil
	}); err != nil {
		return fmt.Errorf("could not restart PostgreSQL: %w", err)
	}
	sa.jobs.setJobState(election.StateRestarting)
	if err := sa.stopper.stop(ctx, sa.stopper.unlessHung(ctx, v, sa.stopper.cleanStop())); err != nil {
		return fmt.Errorf("could not restart PostgreSQL: %w", err)
	}
	if primary {
		if c, err := sa.server.Control(); (err != nil || !c.ShutDown) && !election.MayRecoverInPlace(sa.now()) {
			// The rules release the key and start the server as a standby.
			sa.log.Warn("PostgreSQL did not shut down cleanly; an election will choose the next primary")
			return nil
		}
		sa.server.RenewFencer(ctx)
		return sa.startPrimary(ctx, v)
	}
	return sa.startStandby(ctx, v, sa.facts.Upstream)
}

// usePrograms selects the programs that match a clone, if the cluster's version is known from an upgrade.
func (sa *starter) usePrograms(ctx context.Context, v *election.View) error {
	if major := v.Store.Cluster.MajorVersion(); major != 0 && sa.upgrader.impl != nil {
		return sa.upgrader.UsePrograms(ctx, major)
	}
	return nil
}

// revertPrograms undoes usePrograms if the upgrade was reverted before the clone had replaced the data.
func (sa *starter) revertPrograms(ctx context.Context, v *election.View) error {
	if !v.Store.Cluster.Reverted() {
		return nil
	}
	return sa.usePrograms(ctx, v)
}
