package feature

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// publisher stands in for the agent's publication of its state.
type publisher struct{ next atomic.Value }

func newPublisher() *publisher {
	p := &publisher{}
	p.next.Store(make(chan struct{}))
	return p
}

func (p *publisher) changed() <-chan struct{} { return p.next.Load().(chan struct{}) }
func (p *publisher) publish()                 { close(p.next.Swap(make(chan struct{})).(chan struct{})) }

func TestTick_EndsOnMultiplesOfTheInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		env := Env{Now: func() election.Instant { return time.Since(start) + 700*time.Millisecond }}
		for _, want := range []time.Duration{2 * time.Second, 4 * time.Second} {
			if !env.Tick(t.Context(), TickInterval) || env.Now() != want {
				t.Errorf("got a tick at %s, want %s", env.Now(), want)
			}
			time.Sleep(300 * time.Millisecond)
		}
	})
}

func TestEvery_HasNoTimerWhileDisabled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var enabled atomic.Bool
		var checks, runs atomic.Int32
		p := newPublisher()
		go func() {
			for range (Env{Changed: p.changed}).Every(t.Context(), time.Second, func() bool { checks.Add(1); return enabled.Load() }) {
				runs.Add(1)
			}
		}()
		if advance(time.Hour); checks.Load() != 1 || runs.Load() != 0 {
			t.Errorf("disabled: got %d checks and %d runs, want 1 and 0", checks.Load(), runs.Load())
		}
		enabled.Store(true)
		p.publish()
		if advance(3 * time.Second); runs.Load() != 3 {
			t.Errorf("enabled: got %d runs, want 3", runs.Load())
		}
		enabled.Store(false)
		if advance(time.Hour); runs.Load() != 4 {
			t.Errorf("disabled again: got %d runs, want one more to clean up", runs.Load())
		}
	})
}

func TestLastError_ReportsEachChangeOnce(t *testing.T) {
	var last LastError
	for i, step := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{ErrCanceled, true},
		{ErrCanceled, false},
		{ErrNotLeader, true},
		{nil, false},
		{ErrNotLeader, true},
	} {
		if got := last.Record(step.err); got != step.want || last.Failed() != (step.err != nil) {
			t.Errorf("step %d: Record returned %t, and Failed %t", i, got, last.Failed())
		}
	}
}
