// Package wait provides a sleep that a context can end, exponential backoff, and timeouts that follow progress: they
// expire when work stops advancing, however long it has run.
package wait

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// UntilTick returns the time until the next multiple of interval on the wall clock. Timers that use it expire together,
// and in an idle process a wake-up costs more than the work.
func UntilTick(interval time.Duration) time.Duration {
	return interval - time.Duration(time.Now().UnixNano())%interval
}

// For waits until d has passed or ctx has ended, and returns the context's error.
func For(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
	return ctx.Err()
}

// Sleep is like For, but reports whether ctx is still active. It suits the condition of a loop.
func Sleep(ctx context.Context, d time.Duration) bool { return For(ctx, d) == nil }

// Backoff yields delays that double from Min up to Max, without jitter.
type Backoff struct {
	Min, Max time.Duration
	failures int
}

// Next counts a failure, and returns the delay before the next attempt.
func (b *Backoff) Next() time.Duration {
	b.failures++
	return b.After(b.failures)
}

// Reset makes the next delay Min again.
func (b *Backoff) Reset() { b.failures = 0 }

// After returns the delay after a number of consecutive failures, for a caller that counts them itself.
func (b *Backoff) After(failures int) time.Duration {
	delay := b.Min
	for ; failures > 1 && delay < b.Max; failures-- {
		delay *= 2
	}
	return min(delay, b.Max)
}

// ErrStalled is wrapped by the context.Cause of a context from WithStallTimeout that has expired.
var ErrStalled = errors.New("no progress")

// maxPollInterval bounds the time between two calls of a progress function.
const maxPollInterval = time.Second

// WithStallTimeout returns a context that ends when progress has returned the same value for timeout. progress is
// called about once a second, never concurrently. The caller must call cancel.
func WithStallTimeout[T comparable](
	ctx context.Context, timeout time.Duration, progress func() T,
) (_ context.Context, cancel context.CancelFunc) {
	return WithStallTimeoutOrAbort(ctx, timeout, func() bool { return false }, progress)
}

// WithStallTimeoutOrAbort is like WithStallTimeout, but also cancels the context when abort, which is polled with
// progress, returns true.
func WithStallTimeoutOrAbort[T comparable](
	ctx context.Context, timeout time.Duration, abort func() bool, progress func() T,
) (_ context.Context, cancel context.CancelFunc) {
	ctx, end := context.WithCancelCause(ctx)
	// The timer runs separately from the polling, so that it also expires while progress blocks.
	expiry := time.AfterFunc(timeout, func() { end(fmt.Errorf("%w for %s", ErrStalled, timeout)) })
	go func() {
		defer expiry.Stop()
		tick := time.NewTicker(max(time.Millisecond, min(maxPollInterval, timeout/10)))
		defer tick.Stop()
		for last := progress(); ; {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			if abort() {
				end(nil)
			} else if now := progress(); now != last {
				last = now
				expiry.Reset(timeout)
			}
		}
	}()
	return ctx, func() { end(nil) }
}

// Stalled reports whether ctx has ended because its work stalled.
func Stalled(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrStalled) }
