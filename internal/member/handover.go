package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Timeouts of a handover. If one expires before the key is handed over, the server is restarted in place and no data is
// lost.
const (
	// shutdownTimeout is how long the shutdown for a manual failover may make no progress.
	shutdownTimeout = 30 * time.Second
	// syncChangeTimeout bounds the wait for a change of the synchronous set that was in progress when the handover
	// began.
	syncChangeTimeout = 2 * time.Second
)

// handOver performs a planned leader change (hazard 16 in docs/concepts/safety.md). It runs a checkpoint, lets the
// candidate catch up, shuts down cleanly, waits until the candidate has received the shutdown checkpoint, and moves the
// key to the candidate's offered lease in one transaction. once pg_control reports a clean shutdown no process can
// write, so the archiver may still be running.
func (sp *stopper) handOver(ctx context.Context, v *election.View, act election.HandOver) (err error) {
	planned := v.Store.Cluster.Failover.IsSwitchover()
	target, ok := v.Store.Cluster.Member(act.Candidate)
	if !ok {
		return fmt.Errorf("could not hand over leadership: %s is no longer a member", act.Candidate)
	}
	err = sp.peers.Candidate(ctx, target, !planned)
	if err == nil && planned {
		err = sp.server.CouldFollow(ctx, v, target)
	}
	if err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	hooks := sp.planHandOver(v, act)
	defer func() { hooks.end(err) }()
	plan := stopPlan{script: true, clean: shutdownTimeout}
	if planned {
		plan.clean = sp.server.StopTimeout()
		prepare := func(ctx context.Context) error { return sp.prepareSwitchover(ctx, v, target) }
		if err := hooks.around(ctx, prepare); err != nil {
			return fmt.Errorf("could not hand over leadership: %w", err)
		}
	} else {
		// The server may respond although its disk hangs, which can be the reason for the failover. A server that is
		// only busy keeps serving clients during the checkpoint.
		sp.checkpointFirst(ctx, FastTimeout/2)
	}
	if _, err := sp.server.Control(); err != nil { // the shutdown checkpoint could not be verified
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	v, act, err = sp.recheckHandOver(ctx, v, act)
	if err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	start := sp.rt.Now()
	sp.jobs.setJobState(election.StateStopping)
	sp.reporter.Publish()
	plan.transfer = func(wait context.Context, c Control, end pgstate.LSN) error {
		stopped := sp.rt.Now() - start
		if err := sp.peers.CaughtUp(wait, target, end); err != nil {
			return err
		}
		caught := sp.rt.Now() - start
		txn, err := dcs.HandOverTo(v, act, c.Checkpoint, end, c.Timeline)
		if err == nil {
			err = sp.leaderKey.giveKey(ctx, v, txn)
		}
		if err != nil {
			return err
		}
		hooks.end(nil)
		sp.log.Info("leader key handed over", zap.String("to", act.Candidate), zap.Duration("shutdown", stopped),
			zap.Duration("caught_up", caught), zap.Duration("handed_over", sp.rt.Now()-start),
			zap.Stringer("checkpoint_end", end))
		return nil
	}
	if err := sp.stop(ctx, plan); err != nil {
		return fmt.Errorf("could not complete the handover: %w", err)
	}
	return nil
}

// awaitSuccessor waits until any standby that may lead has the WAL up to end. It fails once the server has exited,
// because no standby can receive more then.
func (sp *stopper) awaitSuccessor(ctx context.Context, v *election.View, end pgstate.LSN) error {
	found := sp.rt.NewSignal()
	for _, standby := range election.Successors(v) {
		defer sp.rt.Go(func(ctx context.Context) {
			for sp.peers.CaughtUp(ctx, standby, end) != nil {
				if !sp.rt.Sleep(ctx, retryPause) {
					return
				}
			}
			found.Raise()
		})()
	}
	for !found.Wait(ctx, interruptInterval) {
		if ctx.Err() != nil || sp.Fencer.IsDown() {
			return errors.New("no standby has confirmed the shutdown checkpoint")
		}
	}
	return nil
}

// releaseAtCheckpoint releases the leader key of a server that has written its shutdown checkpoint.
func (sp *stopper) releaseAtCheckpoint(ctx context.Context, v *election.View, c Control, end pgstate.LSN) error {
	status := dcs.WithOptime(v.Store.Cluster.Status, c.Checkpoint)
	rec := election.Release{Name: sp.name, Checkpoint: end, Timeline: c.Timeline, Reason: election.ReleaseServerStopped}
	leadership := sp.facts.Leader()
	ctx, cancel := sp.rt.WithTimeout(ctx, sp.lease.releaseTimeout(leadership))
	defer cancel()
	if err := sp.leaderKey.giveKey(ctx, v, dcs.ReleaseLeader(v.LeaderLease.Revision, rec, &status)); err != nil {
		return err
	}
	sp.log.Info("leader key released", zap.Stringer("checkpoint_end", end))
	return nil
}

// recheckHandOver validates the handover again right before the shutdown, because the checkpoint may have taken long.
// It waits for a change of the synchronous set that is in progress, and returns the View and action to use.
func (sp *stopper) recheckHandOver(
	ctx context.Context,
	before *election.View,
	act election.HandOver,
) (*election.View, election.HandOver, error) {
	wctx, cancel := sp.rt.WithTimeout(ctx, syncChangeTimeout)
	defer cancel()
	for {
		now := sp.now()
		next, err := handOverNow(before, now, act)
		switch {
		case err == nil && !sp.steps.writeSync.busy &&
			!sp.steps.written(&sp.steps.writeSync, "", now.Store.Cluster.Revision):
			target, _ := now.Store.Cluster.Member(act.Candidate)
			return now, next, sp.peers.Candidate(ctx, target, !now.Store.Cluster.Failover.IsSwitchover())
		case err != nil && !errors.Is(err, errTransient):
			return now, next, err
		}
		if !sp.rt.Sleep(wctx, PollInterval) {
			return now, next, cmp.Or(err, errors.New("a change of the synchronous standbys is in progress"))
		}
	}
}

// errTransient is wrapped by a refusal that may no longer apply a moment later.
var errTransient = errors.New("the synchronous standbys have changed")

// handOverNow updates a handover for a View that is newer than the one it was decided on. The key is handed over
// together with the synchronous set, which may have changed.
func handOverNow(before, now *election.View, act election.HandOver) (election.HandOver, error) {
	was, is := &before.Store.Cluster, &now.Store.Cluster
	offer, _ := is.Offer(act.Candidate)
	switch {
	case is.Failover.ModRevision != was.Failover.ModRevision:
		return act, errors.New("the request was changed or cancelled")
	case act.OfferRevision != 0 && offer.ModRevision != act.OfferRevision:
		return act, fmt.Errorf("%s has withdrawn or replaced its offer to become the leader", act.Candidate)
	case now.LeaderLease.Revision != before.LeaderLease.Revision ||
		is.LeaderEpoch.ModRevision != was.LeaderEpoch.ModRevision:
		return act, errors.New("the leader key has changed")
	case is.Sync.ModRevision == was.Sync.ModRevision:
		return act, nil
	}
	next, why := election.HandOverAgain(now, act)
	if why != "" {
		return act, fmt.Errorf("%w: %s", errTransient, why)
	}
	return next, nil
}
