package feature

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

// testAgent stands in for the agent around a Host: it is the member and the problem reporter.
type testAgent struct {
	*Host
	name      string
	leaseEnd  atomic.Int64 // Unix nanoseconds
	notJoined atomic.Bool

	problemsMu sync.Mutex
	problems   map[string][]problem.Problem
}

// newAgent registers a member in store and returns its agent, which is not running yet.
func newAgent(t *testing.T, store dcs.Store, name string) *testAgent {
	t.Helper()
	apply(t, store, dcs.Op{Key: dcs.MemberKey(name), Value: []byte("{}")})
	a := &testAgent{name: name, problems: map[string][]problem.Problem{}}
	a.Host = NewHost(Env{Member: a, Log: zap.NewNop(), Problems: a, Store: store})
	return a
}

func newStore() *memory.Store {
	return memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo")
}

func apply(t *testing.T, store dcs.Store, op dcs.Op) {
	t.Helper()
	if _, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{op}}); err != nil {
		t.Fatal(err)
	}
}

// run starts the Host and returns a function that stops it, as the exit of the agent does.
func (a *testAgent) run(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { a.Run(ctx) })
	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func (a *testAgent) State() State {
	return State{Name: a.name, Joined: !a.notJoined.Load()}
}

func (a *testAgent) LeaderFor() time.Duration { return time.Until(time.Unix(0, a.leaseEnd.Load())) }
func (a *testAgent) leadFor(d time.Duration)  { a.leaseEnd.Store(time.Now().Add(d).UnixNano()) }
func (a *testAgent) Clear(source string)      { a.Set(source) }

func (a *testAgent) Set(source string, problems ...problem.Problem) {
	a.problemsMu.Lock()
	defer a.problemsMu.Unlock()
	a.problems[source] = problems
}

func (a *testAgent) wantProblems(t *testing.T, want ...problem.Code) {
	t.Helper()
	a.problemsMu.Lock()
	defer a.problemsMu.Unlock()
	var got []problem.Code
	for _, problems := range a.problems {
		for _, p := range problems {
			got = append(got, p.Code)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got problems %v, want %v", a.problems, want)
	}
}

func (a *testAgent) start(t *testing.T, kind string) uint64 {
	t.Helper()
	r, err := a.Start(t.Context(), kind, nil)
	if err != nil {
		t.Fatal(err)
	}
	return r.ID
}

func (a *testAgent) wantStatus(t *testing.T, id uint64, want Status) Record {
	t.Helper()
	r, err := a.records.Get(t.Context(), id)
	if err != nil || r.Status != want {
		t.Fatalf("got record %+v and error %v, want status %s", r, err, want)
	}
	return r
}

// advance moves the clock of a synctest bubble and waits until all goroutines are blocked.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// untilCanceled is an operation that runs until its context ends.
func untilCanceled(ctx context.Context, _ Env, _ *Execution) (any, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// twoSteps is an operation that stalls after its first step and completes only when it is resumed.
func twoSteps(ctx context.Context, env Env, run *Execution) (any, error) {
	if run.Checkpoint != nil {
		return "resumed after " + string(run.Checkpoint), nil
	}
	if err := run.Save(ctx, 1); err != nil {
		return nil, err
	}
	return untilCanceled(ctx, env, run)
}
