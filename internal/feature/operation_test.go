package feature

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

func TestOperation_Outcomes(t *testing.T) {
	for name, c := range map[string]struct {
		run      func() (any, error)
		status   Status
		contains string // in the result or the error
		problems []problem.Code
	}{
		"success":      {func() (any, error) { return map[string]int{"files": 3}, nil }, Succeeded, `{"files":3}`, nil},
		"error":        {func() (any, error) { return nil, errors.New("disk full") }, Failed, "disk full", nil},
		"panic":        {func() (any, error) { panic("bug") }, Failed, "panic: bug", []problem.Code{problem.TaskFailed}},
		"large result": {func() (any, error) { return strings.Repeat("x", MaxDocument), nil }, Failed, "exceed the limit", nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newAgent(t, newStore(), "a")
			var busy []bool
			a.OnBusy = func(b bool) { busy = append(busy, b) }
			a.AddOperation(Operation{Kind: "work", Run: func(context.Context, Env, *Execution) (any, error) { return c.run() }})
			a.run(t)
			id := a.start(t, "work")
			advance(0)
			r := a.wantStatus(t, id, c.status)
			if !strings.Contains(string(r.Result)+r.Error, c.contains) || r.FinishedAt.IsZero() {
				t.Errorf("%s: got %+v", name, r)
			}
			if !slices.Equal(busy, []bool{true, false}) {
				t.Errorf("%s: OnBusy was called with %v", name, busy)
			}
			a.wantProblems(t, c.problems...)
		})
	}
}

func TestOperation_ProgressWritesAreThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		a.AddOperation(Operation{Kind: "work", Run: func(ctx context.Context, env Env, run *Execution) (any, error) {
			for i := range int64(2500) {
				run.Report(Progress{Done: i + 1})
				time.Sleep(time.Millisecond)
			}
			return untilCanceled(ctx, env, run)
		}})
		a.run(t)
		id := a.start(t, "work")
		advance(0)
		before := a.wantStatus(t, id, Running).revision
		advance(time.Minute)
		if r := a.wantStatus(t, id, Running); r.Progress.Done != 2500 || r.revision-before != 3 {
			t.Errorf("got progress %d after %d writes, want 2500 after 3", r.Progress.Done, r.revision-before)
		}
	})
}

func TestOperation_CancelThroughStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, release := newStore(), make(chan struct{})
		a := newAgent(t, store, "a")
		a.AddOperation(Operation{Kind: "work", Run: func(ctx context.Context, _ Env, _ *Execution) (any, error) {
			<-release // ignores the cancellation at first
			return nil, ctx.Err()
		}})
		a.run(t)
		id := a.start(t, "work")
		advance(0)
		if _, err := NewRecords(store).Cancel(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		advance(syncInterval + stuckAfter)
		a.wantStatus(t, id, Running)
		a.wantProblems(t, problem.TaskFailed)
		close(release)
		advance(0)
		a.wantStatus(t, id, Canceled)
		a.wantProblems(t)
		if _, err := NewRecords(store).Cancel(t.Context(), id); !errors.Is(err, ErrConflict) {
			t.Errorf("second cancellation: got error %v", err)
		}
	})
}

func TestOperation_AgentRestart(t *testing.T) {
	for name, c := range map[string]struct {
		operation        Operation
		cancel, getLease bool
		want             Status
	}{
		"resumable":           {operation: Operation{Resumable: true}, want: Succeeded},
		"not resumable":       {want: Interrupted},
		"canceled while down": {operation: Operation{Resumable: true}, cancel: true, want: Canceled},
		"still the leader":    {operation: Operation{Resumable: true, LeaderOnly: true}, getLease: true, want: Succeeded},
		"no longer leader":    {operation: Operation{Resumable: true, LeaderOnly: true}, want: Interrupted},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := newStore()
				c.operation.Kind, c.operation.Run = "work", twoSteps
				first, second := newAgent(t, store, "a"), newAgent(t, store, "a")
				first.AddOperation(c.operation)
				second.AddOperation(c.operation)
				first.leadFor(time.Hour)
				stop := first.run(t)
				id := first.start(t, "work")
				advance(0)
				stop()
				if c.cancel {
					if _, err := first.records.Cancel(t.Context(), id); err != nil {
						t.Fatal(err)
					}
				}
				second.notJoined.Store(true)
				second.run(t)
				newAgent(t, store, "b").run(t) // must leave the operation of member a alone
				advance(time.Minute)
				second.wantStatus(t, id, Running)

				second.notJoined.Store(false)
				if advance(time.Second); c.getLease {
					second.leadFor(time.Hour)
				}
				advance(resumeTimeout)
				r := second.wantStatus(t, id, c.want)
				if c.want == Succeeded && (string(r.Result) != `"resumed after 1"` || r.Attempts != 2) {
					t.Errorf("got %+v", r)
				}
			})
		})
	}
}

func TestOperation_ResumedOnlyLimitedTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore()
		for i := range maxAttempts + 1 {
			a := newAgent(t, store, "a")
			a.AddOperation(Operation{Kind: "work", Resumable: true, Run: untilCanceled})
			stop := a.run(t)
			if i == 0 {
				a.start(t, "work")
			}
			if advance(0); i < maxAttempts {
				a.wantStatus(t, 1, Running)
			} else {
				a.wantStatus(t, 1, Interrupted)
			}
			stop()
		}
	})
}

func TestOperation_LeaseEndsDuringStoreOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, stopped := newStore(), atomic.Bool{}
		a := newAgent(t, store, "a")
		a.AddOperation(Operation{Kind: "work", LeaderOnly: true, Run: func(ctx context.Context, env Env, run *Execution) (any, error) {
			defer stopped.Store(true)
			return untilCanceled(ctx, env, run)
		}})
		a.run(t)
		if _, err := a.Start(t.Context(), "work", nil); !errors.Is(err, ErrNotLeader) {
			t.Errorf("start on a standby: got error %v", err)
		}
		a.leadFor(5 * time.Second)
		id := a.start(t, "work")
		advance(0)
		store.SetFaults(memory.Faults{Partition: true})
		if advance(4 * time.Second); stopped.Load() {
			t.Error("the operation stopped while the lease was valid")
		}
		if advance(time.Second); !stopped.Load() {
			t.Error("the operation outlived the lease")
		}
		store.SetFaults(memory.Faults{})
		advance(syncInterval)
		a.wantStatus(t, id, Interrupted)
	})
}

func TestOperation_RunsWhenResponseToStartIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore()
		a := newAgent(t, store, "a")
		a.AddOperation(Operation{Kind: "work", Run: untilCanceled})
		store.SetFaults(memory.Faults{Writes: memory.UnknownDone})
		if _, err := a.Start(t.Context(), "work", nil); !errors.Is(err, dcs.ErrUnknownOutcome) {
			t.Fatalf("got error %v", err)
		}
		store.SetFaults(memory.Faults{})
		a.run(t)
		advance(0)
		a.wantStatus(t, 1, Running)
	})
}

func TestOperation_LostMemberIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore()
		a, b := newAgent(t, store, "a"), newAgent(t, store, "b")
		for _, m := range []*testAgent{a, b} {
			m.AddOperation(Operation{Kind: "work", Run: untilCanceled})
			m.run(t)
		}
		old := a.start(t, "work")
		advance(0)
		if _, err := b.Start(t.Context(), "work", nil); !errors.Is(err, ErrConflict) {
			t.Errorf("second operation of the kind: got error %v", err)
		}
		apply(t, store, dcs.Op{Key: dcs.MemberKey("a"), Delete: true})
		if r := b.wantStatus(t, old, Running); !r.MemberLost {
			t.Errorf("the member is not shown as lost: %+v", r)
		}
		next := b.start(t, "work")
		advance(syncInterval)
		b.wantStatus(t, old, Interrupted)
		b.wantStatus(t, next, Running)
		if a.isRunning(old) {
			t.Error("the replaced operation is still running")
		}
	})
}

func TestOperation_RetentionKeepsUnfinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		a.AddOperation(Operation{Kind: "long", Run: untilCanceled})
		a.AddOperation(Operation{Kind: "short", Run: func(context.Context, Env, *Execution) (any, error) { return 0, nil }})
		a.run(t)
		a.start(t, "long")
		for range 2 * Retained {
			a.start(t, "short")
			advance(0)
		}
		records, err := a.records.List(t.Context())
		if err != nil || len(records) != Retained+2 || records[0].Kind != "long" || records[1].ID != Retained+1 {
			t.Errorf("got %d records and error %v: %+v", len(records), err, records)
		}
	})
}

// startConcurrently requests the same kind many times at once and returns how many requests were accepted.
func startConcurrently(t *testing.T, a *testAgent, kind string) int32 {
	var wg sync.WaitGroup
	var accepted atomic.Int32
	for range 8 {
		wg.Go(func() {
			if _, err := a.Start(t.Context(), kind, json.RawMessage(`{}`)); err == nil {
				accepted.Add(1)
			} else if !errors.Is(err, ErrConflict) {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	return accepted.Load()
}
