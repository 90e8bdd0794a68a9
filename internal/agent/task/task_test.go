package task

import (
	"context"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

func TestRunner_RecoversFromPanic(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	a, _ := newRunner(t)
	a.Log = zap.New(core)
	var waits []string
	run := func(at int) error {
		return a.within(t.Context(), "check", func(context.Context) error {
			_ = waits[at]
			return nil
		})(t.Context())
	}
	_, _ = run(3), run(3)
	if problems := problem.Strings(a.Problems()); len(problems) != 1 || !strings.Contains(problems[0], "index out of range [3]") {
		t.Errorf("got problems %q", problems)
	}
	if all := logs.All(); len(all) != 1 || !strings.Contains(all[0].ContextMap()["stack"].(string), "TestRunner_RecoversFromPanic") {
		t.Errorf("want one log entry with the stack trace, got: %v", all)
	}
	waits = append(waits, "")
	if err := run(0); err != nil || len(problem.Strings(a.Problems())) != 0 {
		t.Errorf("after a successful run, got problems %q", problem.Strings(a.Problems()))
	}
}

func TestRunner_CancelsTaskWhenScopeEnds(t *testing.T) {
	a, m := newRunner(t)
	ended := make(chan error)
	u := &Task{Step: Named("wait"), While: Scope{"on the leader", func(v *election.View) bool { return v.LeaderLease.Held() }}, Interval: time.Hour, Timeout: time.Hour, Due: Whenever(func(ctx context.Context) error {
		<-ctx.Done()
		ended <- ctx.Err()
		return nil
	})}
	a.Tasks = []*Task{u}
	leader := &election.View{LeaderLease: election.LeaderLease{Revision: 1, Lease: 1}}
	a.Begin(&election.View{}, false)
	if m.Running(&u.Step) {
		t.Fatal("the task ran on a standby")
	}
	a.Begin(leader, false)
	if a.Begin(leader, false); !m.Running(&u.Step) {
		t.Fatal("the task did not run on the leader")
	}
	a.Begin(&election.View{}, false)
	if err := <-ended; err == nil {
		t.Error("the task was not canceled")
	}
	a.Wait()
	if a.Begin(leader, false); m.Running(&u.Step) {
		t.Error("the task ran again before its interval had passed")
	}
	if status := a.State(); len(status) != 1+len(m.Tasks()) || status[0].Name != "wait" || status[0].Scope != "on the leader" || status[0].StartedAt == 0 || status[0].Failure != "" {
		t.Errorf("got status %+v", status)
	}
}

func TestRunner_StartsFirstTasksBeforePlan(t *testing.T) {
	a, _ := newRunner(t)
	var begun []string
	does := func(name string) *Task {
		return &Task{Step: Named(name), While: Scope{"always", func(*election.View) bool { return true }}, Timeout: time.Second, Due: func(*election.View) Work {
			begun = append(begun, name)
			return nil
		}}
	}
	first := does("first")
	first.First = true
	a.Tasks = []*Task{does("later"), first}
	a.Begin(&election.View{}, true)
	begun = append(begun, "the plan")
	if a.Begin(&election.View{}, false); strings.Join(begun, ", ") != "first, the plan, later" {
		t.Errorf("started %q", begun)
	}
}

// newRunner returns a Runner without tasks, and the member that runs its steps.
func newRunner(t *testing.T) (*Runner, *member.Member) {
	t.Helper()
	rt := agenttest.Runtime(t)
	m := member.New(member.Options{Name: "a", Runtime: rt, Log: zap.NewNop()})
	return &Runner{Runtime: rt, Tracker: agenttest.Tracker(), Steps: m}, m
}

func TestRunner_PostponesRoutineTasksDuringLeaderChange(t *testing.T) {
	for name, change := range map[string]func(*election.View){
		"new leader":         func(v *election.View) { v.Store.Cluster.Leader.ModRevision++ },
		"switchover request": func(v *election.View) { v.Store.Cluster.Failover.ModRevision++ },
		"freeze":             func(v *election.View) { v.Local.Freeze.Recorded = true },
	} {
		r, _ := newRunner(t)
		now := time.Hour
		r.Runtime = host.New(t.Context(), func() election.Instant { return now })
		var due []string
		add := func(name string, routine bool) {
			r.Tasks = append(r.Tasks, &Task{
				Step: Named(name), While: Always(), Routine: routine,
				Due: func(*election.View) Work { due = append(due, name); return nil },
			})
		}
		add("routine", true)
		add("urgent", false)
		v := &election.View{}
		check := func(when, want string, in time.Duration) {
			t.Helper()
			due = nil
			if r.Begin(v, false); strings.Join(due, " ") != want || r.RoutineIn() != in {
				t.Errorf("%s, %s: got %q and a delay of %s, want %q and %s", name, when, due, r.RoutineIn(), want, in)
			}
		}
		check("before the store is read", "routine urgent", 0)
		v.Store.Seen, v.Store.Cluster.Leader.ModRevision = true, 5
		check("at the first snapshot", "routine urgent", 0)
		change(v)
		check("at the change", "urgent", routineDelay)
		now += routineDelay
		check("after the delay", "routine urgent", 0)
	}
}
