// Package wait provides a sleep that a context can end, exponential backoff, and timeouts that follow progress: they
// expire when work stops advancing, however long it has run.
package wait

import (
	"context"
	"time"
)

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
