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
	// FastTimeout is the default limit for a clean shutdown and for the checkpoint before it.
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
	m.doing(election.StateStopping)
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
	timeout := time.Duration(0)
	if fast {
		m.server.BeforeStop(ctx)
		timeout = m.server.StopTimeout()
	}
	return m.bringDown(ctx, timeout)
}

// bringDown is like shutdown but skips the before_stop script. timeout is the time left for a clean shutdown.
func (m *Member) bringDown(ctx context.Context, timeout time.Duration) error {
	if timeout > 0 {
		err := m.stopAndWait(ctx, fencer.Fast, min(timeout, receiverTimeout))
		if err != nil && ctx.Err() == nil && timeout > receiverTimeout && !m.server.StopHangs() {
			err = m.downWithin(ctx, timeout-receiverTimeout)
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
	if v.Stopping || v.Local.Server != election.ServerUnresponsive || m.Fencer.IsDown() || m.server.Responds(ctx) {
		return m.shutdown(ctx, fast)
	}
	return m.stopOrKill(ctx)
}

// checkpointFirst runs a checkpoint before clients are disconnected, which shortens the shutdown. A failure does not
// prevent the shutdown. It reports whether the checkpoint is still running, in which case the shutdown would wait for
// it.
func (m *Member) checkpointFirst(ctx context.Context, timeout time.Duration) (running bool) {
	ctx, cancel := m.rt.WithTimeout(ctx, timeout)
	defer cancel()
	err := m.server.Checkpoint(ctx)
	if err != nil {
		m.log.Warn("could not complete a checkpoint before the shutdown", zap.Error(err))
	}
	return err != nil && ctx.Err() != nil
}

// stopServer shuts the server down and, if requested, releases the leader key.
func (m *Member) stopServer(ctx context.Context, v *election.View, act election.StopServer) error {
	inOrder := act.Fast && v.Local.Role == election.RolePrimary && v.Local.Server == election.ServerRunning
	if inOrder {
		m.checkpointFirst(ctx, FastTimeout)
	}
	m.doing(election.StateStopping)
	if inOrder && act.ReleaseAfter && act.Successor != "" {
		started := m.rt.Now()
		err := m.leave(ctx, v, act.Successor)
		if err == nil {
			return nil
		}
		m.log.Warn("could not release the leader key early; releasing it after PostgreSQL has stopped", zap.Error(err))
		if err := m.bringDown(ctx, m.server.StopTimeout()-(m.rt.Now()-started)); err != nil {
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
