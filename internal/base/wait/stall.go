package wait

import (
	"context"
	"errors"
	"fmt"
	"time"
)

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
