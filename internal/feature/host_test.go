package feature

import (
	"context"
	"errors"
	"maps"
	"math"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

// panickingError is an error whose Error method panics, as that of a nil pointer does.
type panickingError struct{}

func (panickingError) Error() string { panic("nil receiver") }

func TestService_RestartsWithBackoff(t *testing.T) {
	for _, fail := range []func() error{
		func() error { return errors.New("connection refused") },
		func() error { panic("bug") },
	} {
		synctest.Test(t, func(t *testing.T) {
			a, begin := newAgent(t, newStore(), "a"), time.Now()
			var starts []int
			a.AddService(Service{Name: "labels", Run: func(ctx context.Context, _ Env) error {
				if starts = append(starts, int(time.Since(begin).Seconds())); len(starts) < 8 {
					return fail()
				}
				<-ctx.Done()
				return nil
			}})
			a.run(t)
			advance(100 * time.Second)
			if want := []int{0, 1, 3, 7, 15, 31, 61, 91}; !slices.Equal(starts, want) {
				t.Errorf("started at %v s, want %v", starts, want)
			}
			a.wantProblems(t, problem.TaskFailed)
			advance(stableAfter)
			a.wantProblems(t)
		})
	}
}

func TestService_LeaderOnlyEndsWithLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, running := newAgent(t, newStore(), "a"), atomic.Bool{}
		a.AddService(Service{Name: "schedule", LeaderOnly: true, Run: func(ctx context.Context, _ Env) error {
			running.Store(true)
			<-ctx.Done()
			running.Store(false)
			return ctx.Err()
		}})
		a.run(t)
		check := func(after time.Duration, want bool, when string) {
			t.Helper()
			if advance(after); running.Load() != want {
				t.Fatalf("%s: running is %t", when, !want)
			}
		}
		check(time.Minute, false, "on a standby")
		a.leadFor(time.Second)
		check(leasePollInterval, true, "after becoming the leader")
		const ttl = 3*time.Second + 7*time.Millisecond // not a multiple of the poll interval
		a.leadFor(ttl)
		check(ttl-time.Nanosecond, true, "just before the renewed lease expires")
		check(time.Nanosecond, false, "when the lease expires")
		a.leadFor(time.Hour)
		check(leasePollInterval, true, "with a new lease")
		a.leadFor(0)
		check(leasePollInterval, false, "after a handover")
		a.wantProblems(t)
	})
}

func TestService_HangingDoesNotDelayExit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, release := newAgent(t, newStore(), "a"), make(chan struct{})
		defer close(release)
		a.AddService(Service{Name: "hang", Run: func(context.Context, Env) error {
			<-release
			return nil
		}})
		stop := a.run(t)
		advance(time.Second)
		begin := time.Now()
		if stop(); time.Since(begin) != shutdownTimeout {
			t.Errorf("the exit took %s, want %s", time.Since(begin), shutdownTimeout)
		}
	})
}

// The agent runs with GOMAXPROCS=1. The runtime preempts a busy feature, so timers such as the lease's still fire.
func TestService_BusyLoopDoesNotStarveTimers(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	a, started, done := newAgent(t, newStore(), "a"), make(chan struct{}), atomic.Bool{}
	defer done.Store(true)
	a.AddService(Service{Name: "busy", Run: func(ctx context.Context, _ Env) error {
		close(started)
		for !done.Load() { //nolint:revive // a loop that never yields is the subject of the test
		}
		<-ctx.Done()
		return nil
	}})
	a.run(t)
	<-started
	var delays []time.Duration
	for range 11 {
		begin := time.Now()
		time.Sleep(time.Millisecond)
		delays = append(delays, time.Since(begin))
	}
	slices.Sort(delays)
	if median := delays[5]; median > 500*time.Millisecond { // half the shortest renewal interval of a lease
		t.Errorf("a 1 ms timer fired after %v", delays)
	}
	t.Logf("a 1 ms timer fired after %v", delays)
}

func TestEnv_ProblemSourcesArePrivate(t *testing.T) {
	a := newAgent(t, newStore(), "a")
	a.envFor("backup").Problems.Set("disk", problem.Problem{Code: "repository_full"})
	a.envFor("pooler").Problems.Clear("disk")
	a.Clear("disk")
	a.wantProblems(t, "repository_full")
	a.envFor("backup").Problems.Clear("disk")
	a.wantProblems(t)
}

func TestEnv_ProblemFieldsAreCopiedAndFinite(t *testing.T) {
	a := newAgent(t, newStore(), "a")
	fields := map[string]float64{"files": 1, "ratio": math.NaN(), "remaining_seconds": math.Inf(1)}
	a.envFor("backup").Problems.Set("disk", problem.Problem{Code: "repository_full", Fields: fields})
	fields["files"] = 2
	got, want := a.problems["feature backup: disk"][0].Fields, map[string]float64{"files": 1}
	if !maps.Equal(got, want) {
		t.Errorf("got fields %v, want %v", got, want)
	}
}

// countingMember counts how often the Host checks the leadership.
type countingMember struct {
	*testAgent
	checks atomic.Int32
	leader atomic.Value // name in the leader key
}

func (m *countingMember) LeaderFor() time.Duration { m.checks.Add(1); return m.testAgent.LeaderFor() }

func (m *countingMember) State() State {
	leader, _ := m.leader.Load().(string)
	return State{Name: m.name, Joined: true, Leader: leader}
}

func TestService_LeaderOnlyFollowsEventsWithoutPolling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, running := newAgent(t, newStore(), "a"), atomic.Bool{}
		m := &countingMember{testAgent: a}
		var next atomic.Value
		next.Store(make(chan struct{}))
		change := func() { close(next.Swap(make(chan struct{})).(chan struct{})) }
		a.Member, a.Changed = m, func() <-chan struct{} { return next.Load().(chan struct{}) }
		a.AddService(Service{Name: "schedule", LeaderOnly: true, Run: func(ctx context.Context, _ Env) error {
			running.Store(true)
			<-ctx.Done()
			running.Store(false)
			return ctx.Err()
		}})
		a.run(t)
		check := func(after time.Duration, want bool, when string) {
			t.Helper()
			advance(after)
			if checks := m.checks.Swap(0); running.Load() != want || checks > 5 {
				t.Fatalf("%s: running is %t after %d checks", when, running.Load(), checks)
			}
		}
		check(time.Minute, false, "on a standby")
		m.leader.Store("a")
		change()
		check(0, false, "with the key, before the health check passes")
		a.leadFor(time.Hour)
		check(leasePollInterval, true, "when it passes without an event")
		check(time.Minute, true, "on an idle leader")
		a.leadFor(0)
		change()
		check(0, false, "at a handover")
	})
}
