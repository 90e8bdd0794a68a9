// Package task runs the short background tasks of an agent beside its decision loop.
package task

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/restapi"
)

// Work is one run of an upkeep. Nil: there is nothing to do.
type Work func(context.Context) error

// Task is something that is kept in order beside the decisions. It decides nothing about who may write. `pghactl why` names it.
type Task struct {
	member.Step
	// While: it is done only then. What is under way is called off when that ends.
	While Scope
	// Interval is the least time between two beginnings, most what one run may take.
	Interval, Timeout time.Duration
	Due               func(*election.View) Work
	// First: it is begun before what was decided is carried out.
	First bool

	span  context.Context //nolint:containedctx // from the moment at which its scope began until that ends
	leave context.CancelFunc
}

// Runner begins the tasks that are due.
type Runner struct {
	host.Runtime
	*agentproblem.Tracker
	Steps Stepper
	Tasks []*Task
}

// Stepper does short work beside the decisions (internal/member).
type Stepper interface {
	Once(s *member.Step, most time.Duration, do func(context.Context) error)
	MayBegin(s *member.Step) bool
	Last(s *member.Step) (begun election.Instant, failure string)
	// Tended is what the member keeps in order itself.
	Tended() []member.Tended
}

// Scope says when an upkeep is done.
type Scope struct {
	Name   string
	Active func(*election.View) bool
}

// Named returns the step of a task with that name.
func Named(name string) member.Step { return member.Step{Name: name} }

// Whenever is an upkeep that has something to do each time.
func Whenever(do Work) func(*election.View) Work {
	return func(*election.View) Work { return do }
}

// Begin begins what is due, before what was decided is carried out (first) or after that.
func (k *Runner) Begin(v *election.View, first bool) {
	for _, u := range k.Tasks {
		if u.First != first || !u.inScope(k.Life(), v) {
			continue
		}
		if begun, _ := k.Steps.Last(&u.Step); begun != 0 && k.Now()-begun < u.Interval || !k.Steps.MayBegin(&u.Step) {
			continue
		}
		if do := u.Due(v); do != nil {
			k.Steps.Once(&u.Step, u.Timeout, k.within(u.span, u.Name, do))
		}
	}
}

// inScope says whether the upkeep is done at present, and calls off what is under way when that ends.
func (u *Task) inScope(life context.Context, v *election.View) bool {
	in := u.While.Active(v)
	switch {
	case in && u.leave == nil:
		u.span, u.leave = context.WithCancel(life)
	case !in && u.leave != nil:
		u.leave()
		u.leave = nil
	}
	return in
}

// within calls work off with its scope.
func (k *Runner) within(span context.Context, name string, do Work) Work {
	do = Recovering(k.Tracker, name, do)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(span, cancel)()
		return do(ctx)
	}
}

// Recovering tells of a panic in work, and the agent goes on: what is kept in order here is not worth an outage. In any
// other step a panic ends the agent, and the next one starts from what store, fencer and disk say.
func Recovering(t *agentproblem.Tracker, name string, do Work) Work {
	return func(ctx context.Context) error {
		defer func() {
			what := recover()
			if what == nil {
				t.SetProblems(name)
				return
			}
			mistake := fmt.Sprintf("a mistake in pgha keeps this agent from one of its checks (%s): %v. The agent's log says where: please report it", name, what)
			if fresh, _ := t.Record(name, mistake); len(fresh) > 0 {
				t.Log.Error(mistake, zap.Stack("stack"))
			}
		}()
		return do(ctx)
	}
}

// State is what `pghactl why` says of them.
func (k *Runner) State() (out []restapi.Upkeep) {
	for _, u := range k.Tasks {
		begun, failure := k.Steps.Last(&u.Step)
		out = append(out, restapi.Upkeep{Name: u.Name, Scope: u.While.Name, Begun: begun, Failure: failure})
	}
	for _, t := range k.Steps.Tended() {
		begun, failure := k.Steps.Last(t.Step)
		out = append(out, restapi.Upkeep{Name: t.Name, Scope: t.While, Begun: begun, Failure: failure})
	}
	return out
}

// Always is the scope of a task that has no precondition.
func Always() Scope { return Scope{"always", func(*election.View) bool { return true }} }
