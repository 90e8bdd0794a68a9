// Package host provides the real clocks, goroutines and locks that a member runs on. The simulator has its own.
package host

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// Runtime implements member.Runtime with real clocks and goroutines. Its goroutines end when the agent exits.
type Runtime struct {
	// clock is the lease clock, CLOCK_BOOTTIME. It includes suspended time and cannot be set.
	clock func() election.Instant
	ctx   context.Context //nolint:containedctx // ends when the agent exits
	wg    *sync.WaitGroup
}

var _ member.Runtime = Runtime{}

// New returns a Runtime whose goroutines are canceled when ctx ends.
func New(life context.Context, clock func() election.Instant) Runtime {
	return Runtime{clock, life, new(sync.WaitGroup)}
}

// Wait blocks until all goroutines started by Go have returned.
func (w Runtime) Wait() { w.wg.Wait() }

// Now returns the time on the lease clock.
func (w Runtime) Now() election.Instant { return w.clock() }

// Wall returns the wall-clock time.
func (w Runtime) Wall() time.Time { return time.Now() }

// Sleep waits for d. It returns false if ctx ends first.
func (w Runtime) Sleep(ctx context.Context, d time.Duration) bool { return wait.Sleep(ctx, d) }

// Context returns the context that ends when the agent exits.
func (w Runtime) Context() context.Context { return w.ctx }

// KillFencer kills an unresponsive fencer.
func (w Runtime) KillFencer(pid int) error { return syscall.Kill(pid, syscall.SIGKILL) }

// NewLock returns a mutex.
func (w Runtime) NewLock() member.Lock { return new(sync.Mutex) }

// NewSignal returns a wake-up signal.
func (w Runtime) NewSignal() member.Signal { return make(wakeup, 1) }

// WithTimeout returns a context that times out after d.
func (w Runtime) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, d)
}

// Uninterruptible is like WithTimeout, but keeps only ctx's deadline and ignores its cancellation.
func (w Runtime) Uninterruptible(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	end := time.Now().Add(d)
	if at, bounded := ctx.Deadline(); bounded && at.Before(end) {
		end = at
	}
	return context.WithDeadline(context.WithoutCancel(ctx), end)
}

// Go runs work in a goroutine and returns a function that cancels it.
func (w Runtime) Go(work func(context.Context)) context.CancelFunc {
	ctx, cancel := context.WithCancel(w.ctx)
	w.wg.Go(func() {
		defer cancel()
		work(ctx)
	})
	return cancel
}

// wakeup holds at most one pending signal.
type wakeup chan struct{}

func (b wakeup) Raise() {
	select {
	case b <- struct{}{}:
	default:
	}
}

func (b wakeup) Wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-b:
		return true
	case <-time.After(d):
	case <-ctx.Done():
	}
	return false
}
