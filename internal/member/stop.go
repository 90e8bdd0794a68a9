package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

const (
	// FastTimeout is how long a clean shutdown, by default, and the checkpoint before it may make no progress.
	FastTimeout = election.Minute
	// hungTimeout is how long an unresponsive server gets to shut down cleanly.
	hungTimeout = 3 * time.Second
	// receiverTimeout is how long a shutdown waits for a WAL receiver that is not connected.
	receiverTimeout  = 2 * time.Second
	immediateWait    = 500 * time.Millisecond
	immediateTimeout = 5 * time.Second
	killTimeout      = 20 * time.Second
)

// demote fences the server well before the fencer's deadline: first by an immediate shutdown, then by killing it. The
// leader lease is dropped when no process is left that could write.
func (m *Member) demote(ctx context.Context, v *election.View) error {
	m.setJobState(election.StateStopping)
	// A demotion must not be cancelled halfway with the agent's context. It has its own timeout.
	ctx, cancel := m.rt.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	if err := m.Fencer.Stop(ctx, fencer.Immediate); err != nil && !errors.Is(err, fencer.ErrNotRunning) {
		m.log.Warn("could not request an immediate shutdown of PostgreSQL", zap.Error(err))
	}
	wait := immediateWait
	if v.LeaderLease.Held() {
		wait = max(0, min(wait, v.Policy.Margin/3))
	}
	if m.downWithin(ctx, wait) != nil {
		if err := m.Kill(ctx); err != nil {
			return fmt.Errorf("could not demote PostgreSQL: %w", err)
		}
	}
	m.drop(ctx)
	return nil
}

func (m *Member) downWithin(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := m.rt.WithTimeout(ctx, timeout)
	defer cancel()
	return m.Fencer.WaitDown(ctx)
}

// Kill kills the server and returns when none of its processes is left.
func (m *Member) Kill(ctx context.Context) error {
	ctx, cancel := m.rt.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := m.Fencer.Kill(ctx); err != nil {
		return err
	}
	return m.Fencer.WaitDown(ctx)
}

// stopOrKill stops a server that may be hung. It first allows a short clean shutdown, which loses nothing if the server
// was only slow.
func (m *Member) stopOrKill(ctx context.Context) error {
	if err := m.stopAndWait(ctx, fencer.Fast, hungTimeout); err == nil || ctx.Err() != nil {
		return err
	}
	m.log.Warn("PostgreSQL is unresponsive and did not shut down; killing it")
	return m.Kill(ctx)
}

func (m *Member) stopAndWait(ctx context.Context, mode fencer.StopMode, timeout time.Duration) error {
	stop := func(ctx context.Context) error { return m.Fencer.Stop(ctx, mode) }
	if mode == fencer.Fast {
		stop = m.server.StopCleanly
	}
	if err := stop(ctx); err != nil && !errors.Is(err, fencer.ErrNotRunning) && !errors.Is(err, fencer.ErrBusy) {
		return err
	}
	return m.downWithin(ctx, timeout)
}

// shutdown escalates from a fast shutdown to an immediate one to a kill. It returns when no process is left.
func (m *Member) shutdown(ctx context.Context, fast bool) error {
	if m.Fencer.IsDown() {
		return nil
	}
	var budget stopBudget
	if fast {
		m.server.BeforeStop(ctx)
		budget = m.newStopBudget()
	}
	return m.bringDown(ctx, budget)
}

// stopBudget limits a clean shutdown. The zero value allows none.
type stopBudget struct {
	stall    time.Duration    // how long it may make no progress
	deadline election.Instant // zero if there is none
}

// newStopBudget returns the limits of a clean shutdown that begins now.
func (m *Member) newStopBudget() stopBudget {
	b := stopBudget{stall: m.server.StopTimeout()}
	if limit := m.server.StopLimit(); limit > 0 {
		b.deadline = m.rt.Now() + limit
	}
	return b
}

// withinBudget returns a context that ends when a shutdown has used up b. A shutdown that is writing its checkpoint
// continues: after an interruption, crash recovery would have to write the same pages.
func (m *Member) withinBudget(ctx context.Context, b stopBudget) (context.Context, context.CancelFunc) {
	ctx, cancel := m.server.WhileCheckpointing(ctx, b.stall, func() bool { return false })
	ctx, cancelLimit := m.untilDeadline(ctx, b)
	return ctx, func() { cancelLimit(); cancel() }
}

// untilDeadline returns a context that ends at the deadline of b, if it has one.
func (m *Member) untilDeadline(ctx context.Context, b stopBudget) (context.Context, context.CancelFunc) {
	if b.deadline == 0 {
		return ctx, func() {}
	}
	return m.rt.WithTimeout(ctx, b.deadline-m.rt.Now())
}

// bringDown is like shutdown but skips the before_stop script. b is what is left for a clean shutdown.
func (m *Member) bringDown(ctx context.Context, b stopBudget) error {
	if b.stall > 0 && (b.deadline == 0 || m.rt.Now() < b.deadline) {
		first := min(b.stall/2, receiverTimeout)
		err := m.stopAndWait(ctx, fencer.Fast, first)
		if err != nil && ctx.Err() == nil && !m.server.StopHangs() {
			b.stall -= first
			wctx, cancel := m.withinBudget(ctx, b)
			err = m.Fencer.WaitDown(wctx)
			cancel()
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		m.log.Warn("fast shutdown of PostgreSQL timed out; requesting an immediate shutdown")
	}
	if err := m.stopAndWait(ctx, fencer.Immediate, immediateTimeout); err == nil || ctx.Err() != nil {
		return err
	}
	return m.Kill(ctx)
}

// takeDown is like shutdown for a server that may be hung and would ignore an immediate shutdown too. When the agent
// itself is stopping there is no urgency, so a slow server keeps its time to send the remaining WAL.
func (m *Member) takeDown(ctx context.Context, v *election.View, fast bool) error {
	mayBeHung := !v.Stopping && v.Local.Server == election.ServerUnresponsive
	if !mayBeHung || m.Fencer.IsDown() || m.server.Responds(ctx) {
		return m.shutdown(ctx, fast)
	}
	return m.stopOrKill(ctx)
}

// checkpointFirst runs a checkpoint before clients are disconnected, which shortens the shutdown. It waits for at most
// timeout. Neither a timeout nor a failure prevents the shutdown.
func (m *Member) checkpointFirst(ctx context.Context, timeout time.Duration) {
	ctx, cancel := m.rt.WithTimeout(ctx, timeout)
	defer cancel()
	if err := m.server.Checkpoint(ctx); err != nil {
		m.log.Warn("could not complete a checkpoint before the shutdown", zap.Error(err))
	}
}

// awaitCheckpoint is like checkpointFirst for a planned shutdown. It waits as long as the checkpoint advances, because
// clients are served meanwhile. It returns an error if the checkpoint is unfinished, because the shutdown would then
// block writes until it ends.
func (m *Member) awaitCheckpoint(ctx context.Context) error {
	var request int64
	m.With(func() { request = m.Known.Cluster.Failover.ModRevision })
	// Neither a stop of the agent nor another switchover or failover request can proceed while this job is running.
	ctx, cancel := m.server.WhileCheckpointing(ctx, FastTimeout, func() (superseded bool) {
		m.With(func() { superseded = m.Stopping || m.Known.Cluster.Failover.ModRevision != request })
		return superseded
	})
	defer cancel()
	err := m.server.Checkpoint(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the preceding checkpoint did not finish, and writes would be blocked while the shutdown "+
			"waits for it: %w", context.Cause(ctx))
	}
	if err != nil {
		m.log.Warn("could not complete a checkpoint before the shutdown", zap.Error(err))
	}
	return nil
}

// stopServer shuts the server down and, if requested, releases the leader key.
func (m *Member) stopServer(ctx context.Context, v *election.View, act election.StopServer) (err error) {
	inOrder := act.Fast && v.Local.Role == election.RolePrimary && v.Local.Server == election.ServerRunning
	hooks := m.planShutdown(v, act)
	defer func() { hooks.end(err) }()
	_ = hooks.around(ctx, func(ctx context.Context) error { // a shutdown cannot be refused
		if inOrder {
			m.checkpointFirst(ctx, FastTimeout)
		}
		return nil
	})
	m.setJobState(election.StateStopping)
	if inOrder && act.ReleaseAfter && act.Successor != "" {
		m.server.BeforeStop(ctx)
		started, budget := m.rt.Now(), m.newStopBudget()
		err := m.leave(ctx, v, act.Successor, budget, hooks)
		if err == nil {
			return nil
		}
		m.log.Warn("could not release the leader key early; releasing it after PostgreSQL has stopped", zap.Error(err))
		// A shutdown that has written its checkpoint did not stall, and its WAL senders may still be sending commits.
		if control, err := m.server.Control(); err != nil || !control.ShutDown {
			budget.stall -= m.rt.Now() - started
		}
		if err := m.bringDown(ctx, budget); err != nil {
			return fmt.Errorf("could not stop PostgreSQL and release its role: %w", err)
		}
		if errors.Is(err, dcs.ErrUnavailable) || errors.Is(err, dcs.ErrUnknownOutcome) {
			m.StoreFailed(err)
			return fmt.Errorf("could not stop PostgreSQL and release its role: %w", err) // rule stop.release decides whether to retry
		}
	}
	down := m.stopOrKill
	if !act.Stalled {
		down = func(ctx context.Context) error { return m.takeDown(ctx, v, act.Fast) }
	}
	if err := down(ctx); err != nil {
		return fmt.Errorf("could not stop PostgreSQL and release its role: %w", err)
	}
	if !act.ReleaseAfter {
		return nil
	}
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	return m.release(ctx, "server stopped")
}
