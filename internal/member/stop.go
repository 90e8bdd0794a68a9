package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

const (
	// FastTimeout is how long a clean shutdown, by default, and the checkpoint before it may make no progress.
	FastTimeout = scaled.Minute
	// hungTimeout is how long a clean shutdown waits for an unresponsive server, or for a blocked WAL receiver.
	hungTimeout = 3 * time.Second
	// exitTimeout is how long the remaining processes get to exit, after a transfer of the leader key and after an
	// immediate shutdown.
	exitTimeout = 5 * time.Second
	killTimeout = 20 * time.Second
	// interruptInterval is how soon a stop or its preparation notices that the cluster has changed.
	interruptInterval = 20 * time.Millisecond
)

var (
	errUncleanExit = errors.New("PostgreSQL exited without a clean shutdown")
	errLeaseLost   = errors.New("the leader lease is lost or about to expire")
)

// stopPlan describes how to stop the server. The zero value begins with an immediate shutdown.
type stopPlan struct {
	// script runs before_stop first.
	script bool
	// clean is how long a clean shutdown may make no progress. Zero skips it.
	clean time.Duration
	// limit is the total time, without the script, after which the server is killed. Zero means no limit.
	limit time.Duration
	// transfer, if set, gives up the leader key. It is called after the shutdown checkpoint, which ends at end. No
	// process can write by then, but the archiver may still run. wait ends with the time for the clean shutdown.
	transfer func(wait context.Context, c Control, end pgstate.LSN) error
}

// stopper runs the jobs that stop the server, including a handover.
type stopper struct {
	*shared
	steps        *stepRunner
	storeView    *storeView
	deadline     *fencerDeadline
	lease        *leaseRenewer
	leaderKey    *leaderKeyWriter
	heartbeats   *heartbeatSender
	observer     *observer
	faultMonitor *faultMonitor
	jobs         *jobRunner

	hooks stopHooks
}

// cleanStop returns the plan for a server that works.
func (sp *stopper) cleanStop() stopPlan {
	return stopPlan{script: true, clean: sp.server.StopTimeout(), limit: sp.server.StopLimit()}
}

// hungStop returns the plan for a server that seems to hang. It loses nothing if the server was only slow.
func hungStop() stopPlan { return stopPlan{clean: hungTimeout, limit: hungTimeout} }

// unlessHung returns p, or hungStop for an unresponsive server. When the agent itself is stopping there is no urgency,
// so a slow server keeps its time to send the remaining WAL.
func (sp *stopper) unlessHung(ctx context.Context, v *election.View, p stopPlan) stopPlan {
	mayBeHung := !v.Stopping && v.Local.Server == election.ServerUnresponsive
	if mayBeHung && !sp.Fencer.IsDown() && !sp.server.Responds(ctx) {
		return hungStop()
	}
	return p
}

// stop escalates from a clean shutdown to an immediate one to a kill, and returns when no process is left. No rule can
// demote the server while a job runs, so every stage ends early when the leader lease is lost. If the plan has a
// transfer that did not succeed, stop returns an error although the server is down.
func (sp *stopper) stop(ctx context.Context, p stopPlan) error {
	if p.script && !sp.Fencer.IsDown() {
		leased, cancel := sp.until(ctx, sp.leaseLost)
		sp.server.BeforeStop(leased)
		cancel()
	}
	deadline := sp.rt.Now() + cmp.Or(p.limit, forever)
	limited, cancel := sp.rt.WithTimeout(ctx, deadline-sp.rt.Now())
	defer cancel()
	var cleanErr error
	if p.clean > 0 {
		cleanErr = sp.stopCleanly(limited, p)
	}
	if !sp.Fencer.IsDown() && ctx.Err() == nil && sp.rt.Now() < deadline {
		if p.clean > 0 {
			sp.log.Warn("fast shutdown of PostgreSQL did not finish; requesting an immediate shutdown",
				zap.Error(cleanErr))
		}
		sp.stopImmediately(ctx)
		sp.awaitExit(limited, demoteTimeout(sp.now()))
	}
	if !sp.Fencer.IsDown() {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		sp.log.Warn("PostgreSQL did not shut down in time; killing it")
		if err := sp.kill(ctx); err != nil {
			return err
		}
	}
	if p.transfer == nil {
		return nil
	}
	if cleanErr == nil {
		sp.deadline.drop(context.WithoutCancel(ctx))
	}
	return cleanErr
}

func (sp *stopper) stopImmediately(ctx context.Context) {
	sp.observer.expectKill()
	if err := sp.Fencer.stop(ctx, fencer.Immediate); !stopAccepted(err) {
		sp.log.Warn("could not request an immediate shutdown of PostgreSQL", zap.Error(err))
	}
}

// stopCleanly is the first stage of stop. It returns nil if the transfer has succeeded or, without one, if the server
// is down. A checkpoint that advances continues: after an interruption, crash recovery would write the same pages.
func (sp *stopper) stopCleanly(ctx context.Context, p stopPlan) error {
	began := sp.rt.Now()
	wait, cancel := sp.server.WhileCheckpointing(ctx, p.clean, func() bool {
		hangs := sp.server.StopHangs() && sp.rt.Now()-began >= hungTimeout
		if hangs && p.transfer != nil { // the transfer continues without the server
			sp.log.Warn("archive_command timed out after the shutdown checkpoint; stopping the archiver")
			sp.stopImmediately(ctx)
		}
		return hangs && p.transfer == nil
	})
	defer cancel()
	wait, cancel = sp.until(wait, sp.leaseLost)
	defer cancel()
	var before Control
	var err error
	if p.transfer != nil {
		before, err = sp.server.Control()
	}
	for !sp.Fencer.IsDown() && wait.Err() == nil && !stopAccepted(sp.server.StopCleanly(wait)) {
		sp.rt.Sleep(wait, retryPause) // the fencer may be restarting
	}
	if p.transfer != nil && err == nil {
		var c Control
		var end pgstate.LSN
		c, end, err = sp.awaitShutdownCheckpoint(wait, before)
		if err == nil {
			if err = p.transfer(wait, c, end); err == nil || wait.Err() == nil {
				sp.awaitExit(ctx, 0) // the next primary archives what is left
			}
			return err
		}
	}
	if err = cmp.Or(err, sp.Fencer.waitDown(wait)); err != nil && sp.leaseLost() {
		return errLeaseLost
	}
	return err
}

// stopAccepted reports whether a shutdown request with this result leaves the server stopping or stopped.
func stopAccepted(err error) bool {
	return err == nil || errors.Is(err, fencer.ErrNotRunning) || errors.Is(err, fencer.ErrBusy)
}

// awaitShutdownCheckpoint waits until pg_control reports a clean shutdown after the checkpoint in before. It also
// returns the end of the WAL.
func (sp *stopper) awaitShutdownCheckpoint(ctx context.Context, before Control) (Control, pgstate.LSN, error) {
	for {
		down := sp.Fencer.IsDown()
		c, err := sp.server.Control()
		switch {
		case err == nil && c.ShutDown && c.Checkpoint > before.Checkpoint:
			end, err := sp.server.ShutdownEnd()
			return c, end, err
		case down:
			return c, 0, errUncleanExit
		case !sp.rt.Sleep(ctx, PollInterval):
			return c, 0, fmt.Errorf("could not complete a clean shutdown: %w", context.Cause(ctx))
		}
	}
}

// awaitExit waits for the server to exit, for at most exitTimeout. Without the leader lease it waits only for grace.
func (sp *stopper) awaitExit(ctx context.Context, grace time.Duration) {
	began := sp.rt.Now()
	ctx, cancel := sp.rt.WithTimeout(ctx, exitTimeout)
	defer cancel()
	ctx, cancel = sp.until(ctx, func() bool { return sp.rt.Now()-began >= grace && sp.leaseLost() })
	defer cancel()
	_ = sp.Fencer.waitDown(ctx) // the caller escalates
}

// leaseLost reports whether the server must be stopped now, because the fencer would kill it.
func (sp *stopper) leaseLost() bool {
	v := sp.now()
	released := sp.facts.ReleasePending(v.LeaderLease.Revision)
	return election.MustStopNow(v, released)
}

// forever stands for an unlimited wait. The simulator can cancel only the contexts that its Runtime has created.
const forever = 365 * 24 * time.Hour

// until returns a context that ends when done, which is polled, returns true.
func (sp *stopper) until(ctx context.Context, done func() bool) (context.Context, context.CancelFunc) {
	ctx, cancel := sp.rt.WithTimeout(ctx, forever)
	stopPolling := sp.rt.Go(func(poll context.Context) {
		for !done() {
			if !sp.rt.Sleep(poll, interruptInterval) {
				return
			}
		}
		cancel()
	})
	return ctx, func() {
		stopPolling()
		cancel()
	}
}

// demoteTimeout returns how long an immediate shutdown may take, so that a kill still precedes the fencer's deadline.
func demoteTimeout(v *election.View) time.Duration {
	return min(500*time.Millisecond, v.Policy.Margin/3)
}

// demote executes election.Demote. The leader lease is dropped when no process is left that could write.
func (sp *stopper) demote(ctx context.Context, v *election.View) error {
	sp.jobs.setJobState(election.StateStopping)
	ctx = context.WithoutCancel(ctx) // a demotion must not end halfway when the agent exits
	if err := sp.stop(ctx, stopPlan{limit: demoteTimeout(v)}); err != nil {
		return fmt.Errorf("could not demote PostgreSQL: %w", err)
	}
	sp.deadline.drop(ctx)
	return nil
}

// kill kills the server and returns when none of its processes is left.
func (sp *stopper) kill(ctx context.Context) error {
	ctx, cancel := sp.rt.WithTimeout(ctx, killTimeout)
	defer cancel()
	sp.observer.expectKill()
	if err := sp.Fencer.kill(ctx); err != nil {
		return err
	}
	return sp.Fencer.waitDown(ctx)
}

// checkpointFirst runs a checkpoint before clients are disconnected, which shortens the shutdown. It waits for at most
// timeout. Neither a timeout nor a failure prevents the shutdown.
func (sp *stopper) checkpointFirst(ctx context.Context, timeout time.Duration) {
	ctx, cancel := sp.rt.WithTimeout(ctx, timeout)
	defer cancel()
	ctx, cancel = sp.until(ctx, sp.leaseLost)
	defer cancel()
	if err := sp.server.Checkpoint(ctx); err != nil {
		sp.log.Warn("could not complete a checkpoint before the shutdown", zap.Error(err))
	}
}

// awaitCheckpoint is like checkpointFirst for a planned shutdown. It waits as long as the checkpoint advances, because
// clients are served meanwhile. It returns an error if the checkpoint is unfinished, because the shutdown would then
// block writes until it ends.
func (sp *stopper) awaitCheckpoint(ctx context.Context) error {
	request := sp.facts.Known.Cluster.Failover.ModRevision
	// Neither a stop of the agent nor another switchover or failover request can proceed while this job is running.
	ctx, cancel := sp.server.WhileCheckpointing(ctx, FastTimeout, func() bool {
		return sp.facts.stopping || sp.facts.Known.Cluster.Failover.ModRevision != request
	})
	defer cancel()
	ctx, cancel = sp.until(ctx, sp.leaseLost)
	defer cancel()
	err := sp.server.Checkpoint(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the preceding checkpoint did not finish, and writes would be blocked while the shutdown "+
			"waits for it: %w", context.Cause(ctx))
	}
	if err != nil {
		sp.log.Warn("could not complete a checkpoint before the shutdown", zap.Error(err))
	}
	return nil
}

// stopServer executes election.StopServer.
func (sp *stopper) stopServer(ctx context.Context, v *election.View, act election.StopServer) (err error) {
	inOrder := act.Fast && v.Local.Role == pgstate.RolePrimary && v.Local.Server == election.ServerRunning
	hooks := sp.planShutdown(v, act)
	defer func() { hooks.end(err) }()
	_ = hooks.around(ctx, func(ctx context.Context) error { // a shutdown cannot be refused
		if inOrder {
			sp.checkpointFirst(ctx, FastTimeout)
		}
		return nil
	})
	sp.jobs.setJobState(election.StateStopping)
	var plan stopPlan
	if act.Fast {
		plan = sp.cleanStop()
	}
	switch {
	case act.Stalled:
		plan = hungStop()
	case inOrder && act.ReleaseAfter:
		plan.transfer = func(wait context.Context, c Control, end pgstate.LSN) error {
			err := sp.awaitSuccessor(wait, v, end)
			if err == nil {
				err = sp.releaseAtCheckpoint(ctx, v, c, end)
			}
			if err == nil {
				hooks.end(nil)
			} else if storeFailure(err) {
				sp.storeView.storeFailed(err)
				// While no other member can take over, this one archives the rest.
				alone, cancel := sp.until(wait, func() bool { return election.KeyAwaited(sp.now()) })
				defer cancel()
				_ = sp.Fencer.waitDown(alone) // stop escalates
			}
			return err
		}
	default:
		plan = sp.unlessHung(ctx, v, plan)
	}
	switch err := sp.stop(ctx, plan); {
	case storeFailure(err):
		return fmt.Errorf("could not release the leader key: %w", err) // the rules decide whether to retry
	case err != nil && !sp.Fencer.IsDown():
		return fmt.Errorf("could not stop PostgreSQL: %w", err)
	case !act.ReleaseAfter:
		return nil
	}
	rctx, cancel := sp.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	return sp.leaderKey.release(rctx, election.ReleaseServerStopped) // does nothing after a transfer
}

func storeFailure(err error) bool {
	return errors.Is(err, dcs.ErrUnavailable) || errors.Is(err, dcs.ErrUnknownOutcome)
}

// resign gives up the leader key of a stalled server. It is a step and not a job, because a running job may be blocked
// by the same disk, and it reads no file and waits for no observation.
//
// The health check fails and renewals end before anything else is tried. If the rest fails, the fencer kills the server
// at its deadline and the key expires, as after the death of the agent.
func (sp *stopper) resign(ctx context.Context, v *election.View, why string) error {
	if !sp.faultMonitor.recordResignation(v, why) {
		return nil
	}
	sp.jobs.cancel("PostgreSQL is stalled")
	if err := sp.kill(ctx); err != nil {
		return fmt.Errorf("could not kill the stalled server: %w", err)
	}
	// The observer may be blocked, and no member acquires the key while this one reports a primary.
	if l := &sp.facts.Local; l.Server != election.ServerDown {
		l.Server = election.ServerUnknown
		l.Role = pgstate.RoleUnknown
		l.At = sp.rt.Now()
		l.Since = sp.rt.Now()
	}
	sp.ObserveSoon()
	return sp.leaderKey.release(ctx, "server stalled: "+why)
}
