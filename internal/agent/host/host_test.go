package host

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// What must not be left half done goes on although its caller has given up, but for no longer than that one had.
func TestWhatIsInsistedOnEndsInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := Runtime{clock: testClock()}
		for name, c := range map[string]struct{ callers, own, want time.Duration }{
			"its own bound":       {time.Hour, time.Minute, time.Minute},
			"that of the caller":  {time.Minute, time.Hour, time.Minute},
			"the caller has none": {0, time.Minute, time.Minute},
		} {
			ctx, giveUp := context.WithCancel(t.Context())
			if c.callers != 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, c.callers)
				defer cancel()
			}
			insists, done := w.Insist(ctx, c.own)
			defer done()
			giveUp()
			if err := insists.Err(); err != nil {
				t.Errorf("%s: called off with its caller: %v", name, err)
			}
			begun := w.Now()
			if <-insists.Done(); w.Now()-begun != c.want {
				t.Errorf("%s: ended after %s, want %s", name, w.Now()-begun, c.want)
			}
		}
	})
}

func TestWorkEndsWithTheLifeOfTheAgent(t *testing.T) {
	life, end := context.WithCancel(t.Context())
	w := Runtime{clock: testClock(), life: life, wg: new(sync.WaitGroup)}
	ended := make(chan string, 2)
	wait := func(name string) func(context.Context) {
		return func(ctx context.Context) { <-ctx.Done(); ended <- name }
	}
	callOff := w.Go(wait("called off"))
	w.Go(wait("outlived"))
	if callOff(); <-ended != "called off" {
		t.Error("the wrong one was called off")
	}
	end()
	if w.wg.Wait(); <-ended != "outlived" {
		t.Error("work outlives the agent")
	}
}

// testClock is a clock of the lease that goes with the one on the wall, and so stands still with it in a bubble (testing/synctest).
func testClock() func() election.Instant {
	begun := time.Now()
	return func() election.Instant { return 24*time.Hour + time.Since(begun) }
}
