// Package task schedules the short background tasks that are built into an agent. Features have services instead.
package task

import (
	"context"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// Work is one run of a task. It runs on a goroutine of its own.
type Work func(context.Context) error

// Task is recurring background work that has no influence on who may write. `pghactl why` lists all tasks.
//
// While.Active and Due run on the decision loop and must not block.
type Task struct {
	member.Step
	// While limits when the task runs. A run in progress is canceled when the scope ends.
	While Scope
	// Interval is the minimum time between two starts. Timeout limits one run.
	Interval, Timeout time.Duration
	// Due returns the work to start now, or nil if there is none.
	Due func(*election.View) Work
	// First starts the task before the plan is executed instead of after it.
	First bool
	// Routine marks a check that is not started during a change of the leader, which needs the CPU, the disk and the
	// agent's database session.
	Routine bool

	scopeCtx context.Context //nolint:containedctx // lasts as long as the scope is active
	endScope context.CancelFunc
}

// Runner starts the tasks that are due.
type Runner struct {
	host.Runtime
	*journal.Tracker
	Steps Stepper
	Tasks []*Task

	// change is the last sign of a leader change. Routine tasks wait until routineFrom.
	change      leaderChange
	routineFrom atomic.Int64 // an election.Instant
}

// routineDelay is how long routine tasks wait after each step of a leader change.
const routineDelay = time.Second

// leaderChange holds the facts that change when a switchover or a failover begins or advances.
type leaderChange struct {
	seen, frozen    bool
	leader, request int64 // revisions of the keys
}

// RoutineIn returns how long routine tasks are still postponed, or zero. It is safe for concurrent use.
func (r *Runner) RoutineIn() time.Duration {
	return max(0, election.Instant(r.routineFrom.Load())-r.Now())
}

func (r *Runner) noteLeaderChange(v *election.View) {
	c := &v.Store.Cluster
	now := leaderChange{v.Store.Seen, v.Local.Freeze.Recorded, c.Leader.ModRevision, c.Failover.ModRevision}
	if r.change.seen && now != r.change {
		r.routineFrom.Store(int64(r.Now() + routineDelay))
	}
	r.change = now
}

// Stepper runs short work outside the decision loop. member.Member implements it.
type Stepper interface {
	Once(s *member.Step, timeout time.Duration, do func(context.Context) error)
	MayBegin(s *member.Step) bool
	Last(s *member.Step) (begun election.Instant, failure string)
	// Tasks returns the member's own tasks.
	Tasks() []member.Task
}

// Scope is the condition under which a task runs.
type Scope struct {
	Name   string
	Active func(*election.View) bool
}

// Named returns the step of a task with that name.
func Named(name string) member.Step { return member.Step{Name: name} }

// Quiet is like Named for a periodic task whose success does not wake the decision loop. A changed problem does.
func Quiet(name string) member.Step { return member.Step{Name: name, Quiet: true} }

// Whenever returns a Due function for a task that always has work.
func Whenever(do Work) func(*election.View) Work {
	return func(*election.View) Work { return do }
}

// Begin starts the due tasks whose First field equals first.
func (r *Runner) Begin(v *election.View, first bool) {
	r.noteLeaderChange(v)
	now := r.Now()
	postponed := r.RoutineIn() > 0
	for _, t := range r.Tasks {
		if t.First != first || !t.inScope(r.Context(), v) || t.Routine && postponed {
			continue
		}
		if begun, _ := r.Steps.Last(&t.Step); begun != 0 && now-begun < t.Interval || !r.Steps.MayBegin(&t.Step) {
			continue
		}
		if do := t.Due(v); do != nil {
			r.Steps.Once(&t.Step, t.Timeout, r.within(t.scopeCtx, t.Name, do))
		}
	}
}

// inScope reports whether the task's scope is active, and cancels a run in progress if it is not.
func (t *Task) inScope(parent context.Context, v *election.View) bool {
	in := t.While.Active(v)
	switch {
	case in && t.endScope == nil:
		t.scopeCtx, t.endScope = context.WithCancel(parent)
	case !in && t.endScope != nil:
		t.endScope()
		t.endScope = nil
	}
	return in
}

// within wraps do so that it is canceled when scopeCtx ends.
func (r *Runner) within(scopeCtx context.Context, name string, do Work) Work {
	do = Recovering(r.Tracker, name, do)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(scopeCtx, cancel)()
		return do(ctx)
	}
}

// Recovering wraps do so that a panic is reported as a problem, because no task is worth an outage. A panic anywhere
// else ends the agent, and the next one recovers from the store, the fencer and the disk.
func Recovering(t *journal.Tracker, name string, do Work) Work {
	return func(ctx context.Context) error {
		defer func() {
			what := recover()
			if what == nil {
				t.SetProblems(name)
				return
			}
			p := problem.New(problem.TaskFailed, "internal error in task %q: %v", name, what).
				WithRemedy("report this bug with the stack trace from the agent's log")
			if added := t.Record(name, p); len(added) > 0 {
				t.Log.Error("task panicked", zap.String("task", name), zap.Any("panic", what), zap.Stack("stack"))
			}
		}()
		return do(ctx)
	}
}

// State returns the status of all tasks for `pghactl why`.
func (r *Runner) State() (out []api.Task) {
	for _, t := range r.Tasks {
		begun, failure := r.Steps.Last(&t.Step)
		out = append(out, api.Task{Name: t.Name, Scope: t.While.Name, StartedAt: begun, Failure: failure})
	}
	for _, t := range r.Steps.Tasks() {
		begun, failure := r.Steps.Last(t.Step)
		out = append(out, api.Task{Name: t.Name, Scope: t.While, StartedAt: begun, Failure: failure})
	}
	return out
}

// Always is the scope of a task that has no precondition.
func Always() Scope { return Scope{"always", func(*election.View) bool { return true }} }
