package feature

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
)

const (
	// stuckAfter is how long a function may run on after its context has ended before that is reported.
	stuckAfter = 10 * time.Second
	// leasePollInterval is how soon a feature notices a change of leadership that Env.Changed does not report. The
	// expiry of a lease is timed exactly.
	leasePollInterval = 100 * time.Millisecond
)

// spawn calls fn on a new goroutine and delivers exactly one result, even after a panic or runtime.Goexit. The error
// is a plain copy, so that no method of a feature's error type runs on another goroutine. It keeps only ErrNoSpace.
func (h *Host) spawn(ctx context.Context, name string, fn func(context.Context) error) <-chan error {
	result, returned := make(chan error, 1), make(chan struct{})
	stopWatching := context.AfterFunc(ctx, func() { h.reportIfStuck(name, returned) })
	go func() {
		var err error
		normal := false
		defer func() {
			if !normal {
				err = h.reportPanic(name, recover())
			}
			stopWatching()
			close(returned)
			result <- err
		}()
		if failure := fn(ctx); failure != nil {
			err = errors.New(failure.Error())
			if errors.Is(failure, ErrNoSpace) {
				err = classError{ErrNoSpace, err}
			}
		}
		normal = true
		h.Problems.Clear(panicSource(name))
	}()
	return result
}

func panicSource(name string) string { return "feature " + name + " panic" }

// errPanic marks a failure that has already been logged and reported.
var errPanic = errors.New("panic")

func (h *Host) reportPanic(name string, value any) error {
	if value == nil {
		value = "runtime.Goexit was called"
	}
	h.Log.Error("feature panicked; the agent and PostgreSQL keep running",
		zap.String("feature", name), zap.String("panic", fmt.Sprint(value)), zap.Stack("stack"))
	h.Problems.Set(panicSource(name), problem.New(problem.TaskFailed, "%s panicked: %v", name, value).
		WithRemedy("report this bug with the stack trace from the agent's log"))
	return fmt.Errorf("%w: %v", errPanic, value)
}

// reportIfStuck shows a problem from stuckAfter on, until returned is closed.
func (h *Host) reportIfStuck(name string, returned <-chan struct{}) {
	select {
	case <-returned:
		return
	case <-time.After(stuckAfter):
	}
	source := "feature " + name + " stuck"
	h.Problems.Set(source,
		problem.New(problem.TaskFailed, "%s is still running after it was canceled or timed out", name).
			WithRemedy("check for a hung disk or network mount, or restart the agent"))
	<-returned
	h.Problems.Clear(source)
}

// whileLeader returns a context that ends with the leader lease, with the cause ErrNotLeader. With leaderOnly false it
// ends only with ctx.
func (h *Host) whileLeader(ctx context.Context, leaderOnly bool) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if !leaderOnly {
		return ctx, cancel
	}
	go func() {
		for {
			changed := h.nextChange()
			left := h.Member.LeaderFor()
			if left <= 0 {
				cancel(ErrNotLeader)
			}
			if changed == nil {
				left = min(left, leasePollInterval)
			}
			if !sleepUntil(ctx, left, changed) {
				return
			}
		}
	}()
	return ctx, cancel
}

func (h *Host) isLeader() bool { return h.Member.LeaderFor() > 0 }

// awaitLeader waits until the member may act as the leader. It returns false if ctx ends first.
func (h *Host) awaitLeader(ctx context.Context) bool {
	for {
		changed, wait := h.nextChange(), leasePollInterval
		if h.isLeader() {
			return ctx.Err() == nil
		}
		// The holder of the leader key can also be waiting for a time or a renewal, which change no state.
		if s := h.Member.State(); changed != nil && s.Leader != s.Name {
			wait = time.Hour
		}
		if !sleepUntil(ctx, wait, changed) {
			return false
		}
	}
}

// sleepUntil is like wait.Sleep, but also ends when changed is closed.
func sleepUntil(ctx context.Context, d time.Duration, changed <-chan struct{}) bool {
	select {
	case <-ctx.Done():
	case <-changed:
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
