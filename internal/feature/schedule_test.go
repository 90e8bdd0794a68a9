package feature

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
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

func TestRepeat_PanicIsReportedUntilServiceIsStable(t *testing.T) {
	for name, crash := range map[string]func() error{
		"panic":          func() error { panic("bug") },
		"Goexit":         func() error { runtime.Goexit(); return nil },
		"panic in Error": func() error { return panickingError{} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newAgent(t, newStore(), "a")
				var runs atomic.Int32
				a.AddService(Service{Name: "check", Run: Repeat(time.Minute, time.Second, func(context.Context, Env) error {
					if runs.Add(1) == 1 {
						return crash()
					}
					return nil
				})})
				defer a.run(t)()
				advance(0)
				a.wantProblems(t, problem.TaskFailed)
				if advance(minBackoff + stableAfter); runs.Load() != 2 {
					t.Errorf("got %d runs, want 2", runs.Load())
				}
				a.wantProblems(t)
			})
		})
	}
}

func TestRepeat_HangingRunIsReportedAndDelaysNoOtherService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		release := make(chan struct{})
		var hanging, healthy atomic.Int32
		a.AddService(Service{Name: "hangs", Run: Repeat(time.Second, time.Second, func(ctx context.Context, _ Env) error {
			hanging.Add(1)
			<-release
			return ctx.Err()
		})})
		a.AddService(Service{Name: "healthy", Run: Repeat(time.Second, time.Second, func(context.Context, Env) error {
			healthy.Add(1)
			return nil
		})})
		defer a.run(t)()
		if advance(time.Second + stuckAfter); hanging.Load() != 1 || healthy.Load() != 12 {
			t.Errorf("got %d hanging and %d healthy runs, want 1 and 12", hanging.Load(), healthy.Load())
		}
		a.wantProblems(t, problem.TaskFailed)
		close(release)
		advance(0)
		a.wantProblems(t)
		if got := a.Tasks()[0].Failure; got != context.DeadlineExceeded.Error() {
			t.Errorf("got the failure %q, want a timeout", got)
		}
		if advance(time.Second); a.Tasks()[0].Failure != "" {
			t.Errorf("the failure outlasts a good run: %+v", a.Tasks())
		}
	})
}

func TestRepeat_LeaderOnlyFollowsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		causes := make(chan error, 2)
		work := func(ctx context.Context, _ Env) error {
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return ctx.Err()
		}
		a.AddService(Service{Name: "check", LeaderOnly: true, Run: Repeat(time.Second, time.Minute, work)})
		defer a.run(t)()
		if advance(time.Hour); len(causes) != 0 {
			t.Fatal("the work ran on a standby")
		}
		a.leadFor(time.Second)
		if err := <-causes; !errors.Is(err, ErrNotLeader) {
			t.Errorf("got the cause %v", err)
		}
		advance(0)
		if got := a.Tasks()[0]; got.Scope != "while the leader lease is valid" || got.Failure != "" {
			t.Errorf("got %+v, want the leader's scope and no failure", got)
		}
	})
}

func TestPeriodicWork_WaitsForLeaderChangeAndIsListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		start := time.Now()
		var quietFrom atomic.Int64
		a.Now = func() election.Instant { return time.Hour + time.Since(start) }
		a.Postponed = func() time.Duration { return max(0, time.Duration(quietFrom.Load())-time.Since(start)) }
		a.AddService(Service{Name: "not periodic", Run: func(ctx context.Context, _ Env) error {
			<-ctx.Done()
			return nil
		}})
		a.AddService(Service{Name: "every", Run: func(ctx context.Context, env Env) error {
			for range env.Every(ctx, 10*time.Second, func() bool { return true }) {
				env.Problems.Clear("check")
			}
			return nil
		}})
		a.AddService(Service{Name: "repeat", Run: Repeat(10*time.Second, time.Second, func(context.Context, Env) error {
			return errors.New("disk full")
		})})
		want := func(every, repeat election.Instant) {
			t.Helper()
			tasks := []api.Task{
				{Name: "every", Scope: "while in use", StartedAt: every},
				{Name: "repeat", Scope: "always", StartedAt: repeat, Failure: "disk full"},
			}
			if got := a.Tasks(); !slices.Equal(got, tasks) {
				t.Errorf("after %s: got %+v, want %+v", time.Since(start), got, tasks)
			}
		}
		defer a.run(t)()
		advance(9 * time.Second)
		want(0, time.Hour)
		quietFrom.Store(int64(11 * time.Second))
		advance(1500 * time.Millisecond)
		quietFrom.Store(int64(12 * time.Second)) // the next step of the change
		advance(time.Second)
		want(0, time.Hour)
		advance(time.Second)
		want(time.Hour+12*time.Second, time.Hour+12*time.Second)
		advance(10 * time.Second)
		want(time.Hour+20*time.Second, time.Hour+20*time.Second)
	})
}
