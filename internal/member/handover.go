package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Timeouts of a handover. If one expires before the key is handed over, the server is restarted in place and no data is
// lost.
const (
	// shutdownTimeout is how long the shutdown for a manual failover may make no progress.
	shutdownTimeout = 30 * time.Second
	// forcedTimeout bounds the wait for the remaining processes after a handover has failed. No member accepts writes
	// meanwhile.
	forcedTimeout = 5 * time.Second
	// syncChangeTimeout bounds the wait for a change of the synchronous set that was in progress when the handover
	// began.
	syncChangeTimeout = 2 * time.Second
	// drainReserve is the time before the fencer's deadline at which the member stops waiting for the archiver.
	drainReserve = time.Second
)

// handOver performs a planned leader change (hazard 16 in docs/concepts/safety.md). It runs a checkpoint, lets the
// candidate catch up, shuts down cleanly, waits until the candidate has received the shutdown checkpoint, and moves the
// key to the candidate's offered lease in one transaction. Once pg_control reports a clean shutdown no process can write,
// so the archiver may still be running.
func (m *Member) handOver(ctx context.Context, v *election.View, act election.HandOver) (err error) {
	planned := v.Store.Cluster.Failover.IsSwitchover()
	target, ok := v.Store.Cluster.Member(act.Candidate)
	if !ok {
		return fmt.Errorf("could not hand over leadership: %s is no longer a member", act.Candidate)
	}
	err = m.peers.Candidate(ctx, target, !planned)
	if err == nil && planned {
		err = m.server.CouldFollow(ctx, v, target)
	}
	if err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	before, err := m.server.Control()
	if err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	hooks := m.planHandOver(v, act)
	defer func() { hooks.end(err) }()
	budget := stopBudget{stall: shutdownTimeout}
	if planned {
		budget.stall = m.server.StopTimeout()
		prepare := func(ctx context.Context) error { return m.prepareSwitchover(ctx, v, target) }
		if err := hooks.around(ctx, prepare); err != nil {
			return fmt.Errorf("could not hand over leadership: %w", err)
		}
	} else {
		// The server may respond although its disk hangs, which can be the reason for the failover. A server that is
		// only busy keeps serving clients during the checkpoint.
		m.checkpointFirst(ctx, FastTimeout/2)
	}
	if v, act, err = m.recheckHandOver(ctx, v, act); err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	start := m.rt.Now()
	m.setJobState(election.StateStopping)
	m.reporter.Publish()
	m.server.BeforeStop(ctx)
	if err := m.server.StopCleanly(ctx); err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	end, control, err := m.waitShutDown(ctx, before, budget)
	if err != nil {
		return m.settleDown(ctx, forcedTimeout, fmt.Errorf("could not hand over leadership: %w", err))
	}
	stopped := m.rt.Now() - start
	err = m.peers.CaughtUp(ctx, target, end)
	caught := m.rt.Now() - start
	if err == nil {
		var txn dcs.Txn
		if txn, err = dcs.HandOverTo(v, act, control.Checkpoint, end, control.Timeline); err == nil {
			err = m.giveKey(ctx, v, txn)
		}
	}
	if err != nil {
		return m.settleDown(ctx, forcedTimeout, fmt.Errorf("could not hand over leadership: %w", err))
	}
	hooks.end(nil)
	m.log.Info("leader key handed over", zap.String("to", act.Candidate), zap.Duration("shutdown", stopped),
		zap.Duration("caught_up", caught), zap.Duration("handed_over", m.rt.Now()-start), zap.Stringer("checkpoint_end", end))
	if err := m.drain(ctx); err != nil {
		return fmt.Errorf("could not stop PostgreSQL after the handover: %w", err)
	}
	return nil
}

// leave is the handover of a leader whose agent is stopping, for example for a reboot. There is no named candidate, so
// the key is released once a successor has all WAL, with the same proof that this server cannot write. After an error
// the key is still held, and the shutdown continues.
func (m *Member) leave(ctx context.Context, v *election.View, successor string, budget stopBudget, hooks *plannedStop) error {
	target, _ := v.Store.Cluster.Member(successor)
	before, err := m.server.Control()
	if err != nil {
		return err
	}
	start := m.rt.Now()
	if err := m.server.StopCleanly(ctx); err != nil {
		return err
	}
	end, control, err := m.waitShutDown(ctx, before, budget)
	if err != nil {
		return err
	}
	cctx, cancelCatchUp := m.untilDeadline(ctx, budget)
	defer cancelCatchUp()
	if err := m.peers.CaughtUp(cctx, target, end); err != nil {
		return err
	}
	status := dcs.WithOptime(v.Store.Cluster.Status, control.Checkpoint)
	rec := election.Release{Name: m.name, Checkpoint: end, Timeline: control.Timeline, Reason: "server stopped"}
	leadership, _ := m.LeaderLease()
	kctx, cancel := m.rt.WithTimeout(ctx, m.releaseTimeout(leadership))
	defer cancel()
	if err := m.giveKey(kctx, v, dcs.ReleaseLeader(v.LeaderLease.Revision, rec, &status)); err != nil {
		return err
	}
	hooks.end(nil)
	m.log.Info(
		"leader key released",
		zap.String("successor", successor),
		zap.Duration("after", m.rt.Now()-start),
		zap.Stringer("checkpoint_end", end),
	)
	return m.drain(ctx)
}

// drain lets the archiver run until shortly before the fencer's deadline, which is no longer extended. The remaining
// WAL is archived before the next start.
func (m *Member) drain(ctx context.Context) error {
	timeout := FastTimeout
	if f := m.Fencer.View(); f.Armed {
		timeout = max(0, min(timeout, f.Until-m.rt.Now()-drainReserve))
	}
	if err := m.settleDown(ctx, timeout, nil); err != nil {
		return err
	}
	m.drop(context.WithoutCancel(ctx))
	return nil
}

// settleDown makes sure that a server that was signalled to stop is down, killing it after the timeout, so that the
// next decision starts from a known state.
func (m *Member) settleDown(ctx context.Context, timeout time.Duration, cause error) error {
	ctx = context.WithoutCancel(ctx)
	if m.downWithin(ctx, timeout) == nil {
		return cause
	}
	return errors.Join(cause, m.Kill(ctx))
}

// recheckHandOver validates the handover again right before the shutdown, because the checkpoint may have taken long.
// It waits for a change of the synchronous set that is in progress, and returns the View and action to use.
func (m *Member) recheckHandOver(
	ctx context.Context,
	before *election.View,
	act election.HandOver,
) (*election.View, election.HandOver, error) {
	wctx, cancel := m.rt.WithTimeout(ctx, syncChangeTimeout)
	defer cancel()
	for {
		now := m.now()
		next, err := handOverNow(before, now, act)
		switch {
		case err == nil && !m.Running(&m.steps.writeSync) && !m.written(&m.steps.writeSync, "", now.Store.Cluster.Revision):
			target, _ := now.Store.Cluster.Member(act.Candidate)
			return now, next, m.peers.Candidate(ctx, target, !now.Store.Cluster.Failover.IsSwitchover())
		case err != nil && !errors.Is(err, errTransient):
			return now, next, err
		}
		if !m.rt.Sleep(wctx, PollInterval) {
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
	case now.LeaderLease.Revision != before.LeaderLease.Revision || is.LeaderEpoch.ModRevision != was.LeaderEpoch.ModRevision:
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

// waitShutDown waits until pg_control reports a clean shutdown after the checkpoint in before.
func (m *Member) waitShutDown(ctx context.Context, before Control, b stopBudget) (end election.LSN, c Control, err error) {
	ctx, cancel := m.withinBudget(ctx, b)
	defer cancel()
	for {
		c, err = m.server.Control()
		if err == nil && c.ShutDown && c.Checkpoint > before.Checkpoint {
			end, err = m.server.ShutdownEnd()
			return end, c, err
		}
		if m.Fencer.IsDown() && (err != nil || !c.ShutDown) {
			return 0, c, errors.New("PostgreSQL exited without a clean shutdown")
		}
		if !m.rt.Sleep(ctx, PollInterval) {
			return 0, c, fmt.Errorf("could not complete a clean shutdown: %w", context.Cause(ctx))
		}
	}
}
