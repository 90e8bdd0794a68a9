package host

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// The context ignores the caller's cancellation but keeps its deadline.
func TestUninterruptible_KeepsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := Runtime{clock: testClock()}
		for name, c := range map[string]struct{ callers, own, want time.Duration }{
			"own timeout":         {time.Hour, time.Minute, time.Minute},
			"caller's deadline":   {time.Minute, time.Hour, time.Minute},
			"the caller has none": {0, time.Minute, time.Minute},
		} {
			ctx, cancelCaller := context.WithCancel(t.Context())
			if c.callers != 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, c.callers)
				defer cancel()
			}
			detached, done := w.Uninterruptible(ctx, c.own)
			defer done()
			cancelCaller()
			if err := detached.Err(); err != nil {
				t.Errorf("%s: canceled with its caller: %v", name, err)
			}
			begun := w.Now()
			if <-detached.Done(); w.Now()-begun != c.want {
				t.Errorf("%s: ended after %s, want %s", name, w.Now()-begun, c.want)
			}
		}
	})
}

func TestGo_EndsWithRuntime(t *testing.T) {
	life, end := context.WithCancel(t.Context())
	w := Runtime{clock: testClock(), ctx: life, wg: new(sync.WaitGroup)}
	ended := make(chan string, 2)
	wait := func(name string) func(context.Context) {
		return func(ctx context.Context) { <-ctx.Done(); ended <- name }
	}
	cancel := w.Go(wait("canceled"))
	w.Go(wait("outlived"))
	if cancel(); <-ended != "canceled" {
		t.Error("the wrong goroutine was canceled")
	}
	end()
	if w.wg.Wait(); <-ended != "outlived" {
		t.Error("work outlives the agent")
	}
}

// testClock returns a lease clock that advances with the wall clock, so that testing/synctest controls it.
func testClock() func() election.Instant {
	begun := time.Now()
	return func() election.Instant { return 24*time.Hour + time.Since(begun) }
}
