package member

import (
	"context"
	"errors"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// call sends a short request. once sent, the request is not cancelled with ctx: the caller must learn the outcome even
// if its job is cancelled, or the recorded server state would stay wrong.
func (g *Fencer) call(ctx context.Context, fn func(context.Context, FencerClient) error) error {
	return g.callWithin(ctx, FencerTimeout, fn)
}

func (g *Fencer) callWithin(
	ctx context.Context, timeout time.Duration, fn func(context.Context, FencerClient) error,
) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := g.rt.Uninterruptible(ctx, timeout)
	defer cancel()
	return g.on(ctx, fn)
}

// on calls fn with the current connection. Every request passes through here, and runs without the member's lock.
func (g *Fencer) on(ctx context.Context, fn func(context.Context, FencerClient) error) error {
	c := g.client
	if c == nil {
		return errNoFencer
	}
	defer g.lock.release().Lock()
	return fn(ctx, c)
}

// arm sends the fencer a token and returns its arm number. It allocates a new number if the token has none.
func (g *Fencer) arm(ctx context.Context, t fencer.Token) (uint64, error) {
	if t.Arm == 0 {
		t.Arm = g.nextArm()
	}
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Arm(ctx, t) })
	if errors.Is(err, fencer.ErrArmMismatch) || errors.Is(err, fencer.ErrDeadlinePassed) {
		// The recorded arm has expired in the meantime. Use the number after the fencer's last one.
		_ = g.refresh(ctx)
		t.Arm = g.nextArm()
		err = g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Arm(ctx, t) })
	}
	if err != nil {
		// The fencer may have accepted the token anyway. A fencer that does not respond at all would prevent both this
		// member from leading and its leader lease from ending.
		if g.refresh(context.WithoutCancel(ctx)) != nil {
			g.stalled = true
			g.unresponsive(err)
		}
		st, _ := g.State()
		sameToken := st.Token.Arm == t.Arm && st.Token.LeaderRevision == t.LeaderRevision && st.Token.Lease == t.Lease
		if !st.Armed || !sameToken {
			return 0, err
		}
	}
	g.recordToken(t)
	return t.Arm, nil
}

// nextArm returns an arm number that was never sent before. A request that timed out may be processed after its
// successor, and within one arm the later deadline wins.
func (g *Fencer) nextArm() uint64 {
	g.lastRequestedArm = max(g.state.LastArm, g.lastRequestedArm) + 1
	return g.lastRequestedArm
}

// recordToken records a token that the fencer has accepted. Within one arm the fencer only moves the deadline forward,
// so an earlier deadline needs a new arm.
func (g *Fencer) recordToken(t fencer.Token) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.state.Armed && g.state.Token.Arm == t.Arm {
		t.Until = max(t.Until, g.state.Token.Until)
	}
	g.generation++
	g.state.Armed = true
	g.state.Token = t
	g.state.LastArm = max(g.state.LastArm, t.Arm)
}

// renew extends the deadline. It returns when the fencer has acknowledged it.
func (g *Fencer) renew(
	ctx context.Context, arm uint64, lease election.LeaseID, revision int64, until election.Instant,
) error {
	st, _ := g.State()
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error {
		if t := st.Token; t.Arm == arm && t.Lease != int64(lease) {
			// The token does not name the current lease yet. The next agent process needs it to resume the leader
			// lease.
			t.Lease = int64(lease)
			t.LeaderRevision = revision
			t.Until = until
			return c.Arm(ctx, t)
		}
		return c.Renew(ctx, arm, revision, until)
	})
	if err != nil {
		return err
	}
	g.with(func() {
		g.generation++
		if t := &g.state.Token; t.Arm == arm {
			t.Until = max(t.Until, until)
			t.LeaderRevision = revision
			t.Lease = int64(lease)
		}
	})
	return nil
}

// responsive reports whether the fencer responds. It sends a query only if the fencer has stalled recently.
func (g *Fencer) responsive(ctx context.Context) bool {
	return !g.stalled || g.refresh(ctx) == nil
}

// unresponsive kills a fencer that does not respond, if the agent is permitted to. Its replacement adopts the server
// with the same token. Otherwise the leader lease expires and the backup fencer kills the server.
func (g *Fencer) unresponsive(err error) {
	st, _ := g.State()
	if !errors.Is(err, context.DeadlineExceeded) || st.PID <= 1 {
		return
	}
	if kerr := g.rt.KillFencer(st.PID); kerr != nil {
		g.log.Error(
			"fencer process is not responding, and could not be killed to replace it",
			zap.Int("fencer_pid", st.PID),
			zap.Error(kerr),
		)
		return
	}
	g.log.Warn("fencer process was not responding; killed it and starting a new one", zap.Int("fencer_pid", st.PID))
}

// disarm removes the deadline of a server that is down or in recovery, which the fencer verifies. Arm zero is a no-op.
func (g *Fencer) disarm(ctx context.Context, arm uint64) error {
	if arm == 0 {
		return nil
	}
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Disarm(ctx, arm) })
	if err != nil {
		return err
	}
	g.with(func() {
		g.generation++
		g.state.Armed = false
	})
	return nil
}

// start starts the server.
func (g *Fencer) start(ctx context.Context, spec fencer.StartSpec) error {
	var pid int
	g.with(func() {
		g.generation++
		g.starting = true
		// PIDs are reused, quickly so in a container
		g.exited = 0
		g.downed = 0
	})
	err := g.callWithin(ctx, fencerStartTimeout, func(ctx context.Context, c FencerClient) (err error) {
		pid, err = c.Start(ctx, spec)
		return err
	})
	g.with(func() {
		g.starting = false
		if err != nil {
			// The request may still be in flight, or another server may be running. The server does not count as down
			// until the fencer has reported its state.
			g.state.Busy = true
			g.startUnconfirmed = true
			g.recheckedAt = 0
			return
		}
		g.generation++
		// no start succeeds while an earlier server is still exiting
		g.state.Busy = false
		g.startUnconfirmed = false
		switch pid {
		case g.downed:
			g.state.Postmaster = 0
			g.dying = false
		case g.exited:
			g.state.Postmaster = 0
			g.dying = true
		default:
			g.state.Postmaster = pid
			g.dying = false
			g.state.Primary = spec.Primary
			g.state.Promoted = false
			g.state.Adopted = false
		}
	})
	g.observeSignal.Raise()
	return err
}

// promote requests the promotion of the running standby. The server ends up either as a primary or down.
func (g *Fencer) promote(ctx context.Context, arm uint64) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Promote(ctx, arm) })
	if err == nil || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, fencer.ErrClosed) {
		g.with(func() { g.state.Promoted = true })
	}
	return err
}

// stop signals the postmaster to shut down.
func (g *Fencer) stop(ctx context.Context, mode fencer.StopMode) error {
	return g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Stop(ctx, mode) })
}

// reload signals the server to reload its configuration. A failed reload stays pending, because the written settings
// would otherwise be considered applied and never be reloaded.
func (g *Fencer) reload(ctx context.Context) error {
	g.reloads++
	g.reloading++
	n := g.reloads
	defer func() {
		g.reloading--
		if g.reloadPending() {
			g.wakeup.Raise()
		}
	}()
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Signal(ctx, syscall.SIGHUP) })
	if err == nil || errors.Is(err, fencer.ErrNotRunning) { // a server reads its files at startup anyway
		g.reloaded = max(g.reloaded, n)
	}
	return err
}

// reloadPending reports whether a requested reload has failed to reach the running server.
func (g *Fencer) reloadPending() bool {
	canReload := g.client != nil && g.state.Postmaster != 0
	return g.reloaded < g.reloads && g.reloading == 0 && canReload
}

// promise persists that this member will not race for the leader key before until. The promise is durable only if the
// result is nil.
func (g *Fencer) promise(ctx context.Context, until election.Instant) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Promise(ctx, until) })
	if err != nil {
		return err
	}
	g.with(func() {
		g.generation++
		g.state.PromiseUntil = max(g.state.PromiseUntil, until)
	})
	return nil
}

// adopt makes the fencer supervise a running server that it did not start.
func (g *Fencer) adopt(ctx context.Context) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Adopt(ctx) })
	if err == nil {
		err = g.refresh(ctx)
	}
	if pid, _, _ := g.Server(); pid != 0 {
		g.observeSignal.Raise()
		g.wakeup.Raise()
	}
	return err
}

// Replace requests that the fencer start a successor and exit. The server must be down.
func (g *Fencer) Replace(ctx context.Context) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Replace(ctx) })
}

// kill kills the server and returns when none of its processes is left.
func (g *Fencer) kill(ctx context.Context) error {
	return g.on(ctx, func(ctx context.Context, c FencerClient) error { return c.Kill(ctx) })
}

// setPolicy sets how the fencer treats a writable server without a token. The policy is recorded, so that it is set
// again after a pause.
func (g *Fencer) setPolicy(ctx context.Context, p fencer.Policy) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.SetPolicy(ctx, p) })
	g.with(func() {
		g.generation++
		g.state.Policy = p
		if err != nil {
			g.state.Policy = policyUnknown // it may have been applied; repeat the request until it is confirmed
		}
	})
	return err
}
