package sim

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// fencerClient is an agent's connection to its fencer.
type fencerClient struct{ a *agent }

var _ member.FencerClient = fencerClient{}

// runFencer maintains the connection to the fencer. It starts the fencer if necessary and reconnects after a failure.
func (a *agent) runFencer(t *task) {
	for f := &a.n.fencer; ; t.sleep(fencerRetry) {
		if !f.alive {
			t.sleep(a.w.between(30*time.Millisecond, 300*time.Millisecond))
			if !f.alive {
				f.begin()
			}
		}
		a.fencerDisconnected.raised = false
		var st real.State
		err := a.rpc(t, 5*time.Second, func(f *fencer) error {
			f.agent, st = a, f.state()
			return nil
		})
		if err != nil || !f.alive {
			continue
		}
		a.Fencer.Connected(fencerClient{a}, st)
		if a.connected = true; a.leaseTask == nil {
			a.startLoops()
		}
		a.Reconnected(a.ctx())
		for a.connected {
			t.on(&a.fencerDisconnected, 0)
		}
	}
}

func (a *agent) fencerLost() {
	a.connected = false
	a.Fencer.Disconnected()
	a.fencerDisconnected.raise()
}

// rpc sends a request to the fencer and waits for the response. A frozen fencer executes the request when it thaws,
// even if the caller has timed out.
func (a *agent) rpc(t *task, bound time.Duration, do func(*fencer) error) error {
	f, gen := &a.n.fencer, t.gen
	if !f.alive {
		return real.ErrClosed
	}
	err := context.DeadlineExceeded
	a.w.after(a.w.between(50*time.Microsecond, time.Millisecond), func() {
		f.run(func() {
			err = do(f)
			a.w.wake(f.sendDelay(100*time.Microsecond), t, gen, false)
		})
	})
	t.sleep(bound)
	return err
}

// do is like rpc, but fails if this connection has been superseded.
func (c fencerClient) do(ctx context.Context, do func(*fencer) error) error {
	left := endOf(ctx) - c.a.now()
	if left <= 0 {
		return context.DeadlineExceeded
	}
	return c.a.rpc(c.a.w.running, min(left, time.Hour), func(f *fencer) error {
		if f.agent != c.a {
			return real.ErrSuperseded
		}
		return do(f)
	})
}

func (c fencerClient) State(ctx context.Context) (st real.State, err error) {
	err = c.do(ctx, func(f *fencer) error { st = f.state(); return nil })
	return st, err
}

// late returns the amount by which a seeded bug postpones the deadline.
func (c fencerClient) late(lease int64) time.Duration {
	own := c.a.Leadership
	switch {
	case c.a.w.bug(BugNoMargin) && int64(own.Lease) == lease:
		return own.Sent + own.TTL - own.FenceAt(c.a.MarginOf(own))
	case c.a.w.bug(BugSentAtReceive):
		return c.a.store.took
	}
	return 0
}

func (c fencerClient) Arm(ctx context.Context, t real.Token) error {
	if c.a.w.bug(BugPromoteUnarmed) {
		return nil
	}
	if c.a.Claim {
		c.a.claim, c.a.claimArmed = c.a.Leadership, t.Arm
	}
	t.Until += c.late(t.Lease)
	switch {
	case c.a.armTimeouts > 0 && c.a.w.bug(BugLateArm):
		return nil
	case c.a.w.bug(BugStaleEpoch):
		t.Arm -= c.a.armTimeouts
	}
	err := c.do(ctx, func(f *fencer) error { return f.arm(t) })
	if errors.Is(err, context.DeadlineExceeded) {
		c.a.armTimeouts++
		if c.a.w.bug(BugLateArm) {
			return nil
		}
	}
	return err
}

func (c fencerClient) Renew(ctx context.Context, arm uint64, revision int64, until time.Duration) error {
	if c.a.armTimeouts > 0 && c.a.w.bug(BugLateArm) {
		return nil
	}
	until += c.late(int64(c.a.Lease.ID))
	paused := c.a.Policy.Pause
	return c.do(ctx, func(f *fencer) error {
		if paused { // the deadline may not be backed by a lease
			f.exemptUntil = max(f.exemptUntil, f.n.trueAt(until)+deadlineSlack)
		}
		return f.renew(arm, revision, until)
	})
}

func (c fencerClient) Disarm(ctx context.Context, arm uint64) error {
	if c.a.w.bug(BugPromoteUnarmed) {
		return nil
	}
	if c.a.w.bug(BugKeepClaim) && arm == c.a.claimArmed && c.a.Job.Kind == election.JobNone {
		c.a.Won(c.a.claim, true)
		c.a.Armed = arm
	}
	return c.do(ctx, func(f *fencer) error { return f.disarm(arm) })
}

func (c fencerClient) Start(ctx context.Context, spec real.StartSpec) (pid int, err error) {
	if !c.a.n.fencer.alive {
		return 0, real.ErrClosed
	}
	// The start is pending from now on: requests arrive in order, although they may be executed in any order.
	starting, taken := c.a.n.fencer.starting, false
	*starting++
	err = c.a.rpc(c.a.w.running, endOf(ctx)-c.a.now(), func(f *fencer) error {
		*starting--
		taken = true
		if f.agent != c.a {
			return real.ErrSuperseded
		}
		if err := f.start(spec); err != nil {
			return err
		}
		pid = f.postmaster
		return nil
	})
	if err != nil && !taken && (c.a.w.bug(BugStaleServer) || c.a.w.bug(BugOvertakenStart)) {
		st := real.State{PID: 2, LastArm: spec.Arm, Busy: c.a.w.bug(BugOvertakenStart)}
		c.a.w.after(0, func() { c.a.run(func() { c.a.Fencer.Connected(c, st) }) })
	}
	return pid, err
}

func (c fencerClient) Promote(ctx context.Context, arm uint64) error {
	return c.do(ctx, func(f *fencer) error { return f.promote(arm) })
}

func (c fencerClient) Stop(ctx context.Context, mode real.StopMode) error {
	return c.do(ctx, func(f *fencer) error {
		switch {
		case f.busy:
			return real.ErrBusy
		case !f.n.pg.running():
			return real.ErrNotRunning
		case mode == real.Fast:
			f.n.pg.stopFast()
		default:
			f.n.pg.stopImmediate()
		}
		return nil
	})
}

func (c fencerClient) Signal(ctx context.Context, _ syscall.Signal) error {
	return c.do(ctx, func(f *fencer) error {
		if !f.n.pg.running() {
			return real.ErrNotRunning
		}
		f.n.pg.reload()
		return nil
	})
}

func (c fencerClient) Kill(ctx context.Context) error {
	if err := c.do(ctx, func(f *fencer) error { f.down(); return nil }); err != nil {
		return err
	}
	for f := &c.a.n.fencer; f.alive && f.busy; {
		if !(adapter{c.a}).Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
	if c.a.n.fencer.agent != c.a {
		return real.ErrClosed
	}
	return nil
}

func (c fencerClient) Replace(context.Context) error { return real.ErrUnsupported }
func (c fencerClient) Adopt(context.Context) error   { return nil } // manual server starts are not simulated

func (c fencerClient) Promise(ctx context.Context, until time.Duration) error {
	return c.do(ctx, func(f *fencer) error {
		f.mem.PromiseUntil = max(f.mem.PromiseUntil, until)
		f.file = f.mem
		return nil
	})
}

func (c fencerClient) SetPolicy(ctx context.Context, p real.Policy) error {
	return c.do(ctx, func(f *fencer) error { return f.setPolicy(p) })
}

// serveUntil returns the time until which /primary returns 200.
func (a *agent) serveUntil() election.Instant {
	own := a.Leader()
	running := a.w.running
	a.w.running = nil // a check is not preempted
	until := a.ServeUntil()
	a.w.running = running
	blind := a.w.bug(BugLate503) || a.w.bug(BugUnconfirmed) && a.now()-a.Local.Since < 5*time.Second
	if f := a.Fencer.View(); blind && a.Responding && a.Local.Server == election.ServerRunning && own.Held() && f.Armed {
		until = min(own.DemoteAt(a.MarginOf(own)), f.Until)
	}
	if until > 0 && a.w.bug(BugEarlyHealth) {
		a.early = own.ExpiresAt()
	}
	return max(until, a.early)
}
