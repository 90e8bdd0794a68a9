package feature

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
)

// TickInterval is the shortest interval for periodic work in an idle agent. Features that use it share one wake-up.
const TickInterval = 2 * time.Second

// NextTick returns a channel that receives a value at the next multiple of interval on the agent's clock. The timers
// of all features and of the core therefore expire together. In an idle agent, a wake-up costs more than the work.
func (e Env) NextTick(interval time.Duration) <-chan time.Time {
	return time.After(interval - e.now()%interval)
}

func (e Env) now() election.Instant {
	if e.Now == nil {
		return time.Duration(time.Now().UnixNano())
	}
	return e.Now()
}

// Tick waits for NextTick. It returns false if ctx ends first.
func (e Env) Tick(ctx context.Context, interval time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-e.NextTick(interval):
	}
	return ctx.Err() == nil
}

// Await waits without a timer until condition holds. It returns false if ctx ends first. condition is evaluated
// whenever the agent publishes its state, so it must be cheap.
func (e Env) Await(ctx context.Context, condition func() bool) bool {
	for ctx.Err() == nil {
		changed := e.nextChange()
		if condition() {
			return true
		}
		var poll <-chan time.Time
		if changed == nil {
			poll = time.After(leasePollInterval)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-poll:
		}
	}
	return false
}

// nextChange returns the result of Changed, or nil if that is not set.
func (e Env) nextChange() <-chan struct{} {
	if e.Changed == nil {
		return nil
	}
	return e.Changed()
}

// Every returns a sequence that yields at each Tick while enabled returns true, until ctx ends. After that has changed
// it yields once more, so that the caller can clear its problems, and then waits as Await does.
//
// A leader change needs the CPU and the disk, so Every does not yield within a second after one of its steps. In a
// service, pghactl why lists the time of the last iteration.
func (e Env) Every(ctx context.Context, interval time.Duration, enabled func() bool) func(yield func() bool) {
	return func(yield func() bool) {
		e.service.list("while in use")
		for active := false; ; {
			if !active && e.Changed != nil {
				e.Await(ctx, enabled)
			}
			if !e.Tick(ctx, interval) || !e.awaitQuiet(ctx) {
				return
			}
			wasActive := active
			active = enabled()
			if !active && !wasActive {
				continue
			}
			e.service.started(e.now())
			if !yield() {
				return
			}
		}
	}
}

// awaitQuiet waits while a leader change postpones periodic work. It returns false if ctx ends first.
func (e Env) awaitQuiet(ctx context.Context) bool {
	for e.Postponed != nil && ctx.Err() == nil {
		left := e.Postponed()
		if left <= 0 {
			break
		}
		wait.Sleep(ctx, left)
	}
	return ctx.Err() == nil
}

// DefaultTimeout is a timeout for Repeat that suits work without a deadline of its own.
const DefaultTimeout = time.Minute

// Repeat returns the Run of a Service that calls work at once, and then as Env.Every would. timeout limits each call.
// An error does not end the service: it is logged once, and pghactl why shows it until a call succeeds.
func Repeat(
	interval, timeout time.Duration, work func(context.Context, Env) error,
) func(context.Context, Env) error {
	return func(ctx context.Context, env Env) error {
		env.service.list("always")
		var lastError LastError
		for env.awaitQuiet(ctx) {
			env.service.started(env.now())
			err := env.callWithin(ctx, timeout, work)
			if ctx.Err() != nil {
				break
			}
			if lastError.Record(err) {
				env.Log.Warn("background task failed", zap.Error(err))
			}
			env.service.ended(lastError.text)
			env.Tick(ctx, interval)
		}
		return nil //nolint:nilerr // the service ends only with ctx
	}
}

// callWithin calls work with a timeout. A call that ignores the timeout is reported as a problem.
func (e Env) callWithin(ctx context.Context, timeout time.Duration, work func(context.Context, Env) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if s := e.service; s != nil {
		defer s.host.watchForStuck(ctx, s.Name)()
	}
	return work(ctx, e)
}
