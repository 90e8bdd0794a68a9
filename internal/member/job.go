package member

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Jobs are long-running actions. One job runs at a time, and its end wakes the decision loop.

// jobRunner runs the job, and maintains the results of jobs and the operator's commands.
type jobRunner struct {
	*shared
	observer *observer

	// cancelJob cancels the running job.
	cancelJob context.CancelFunc
}

// runJob starts a job unless one is running. Its outcome is recorded in the facts.
func (jr *jobRunner) runJob(job election.Job, do func(context.Context) error) {
	if jr.facts.Job.Kind != election.JobNone {
		return
	}
	job.Since = jr.rt.Now()
	jr.facts.Job = job
	jr.observer.lateStart = false
	before := jr.facts.Local.Role
	jr.cancelJob = jr.rt.Go(func(ctx context.Context) {
		jr.reporter.JobStarts(job)
		err := do(ctx)
		if err != nil && ctx.Err() != nil && !errors.Is(err, context.Canceled) {
			err = fmt.Errorf("%w (%w)", context.Canceled, err)
		}
		jr.endJob(context.WithoutCancel(ctx), job, before, err)
	})
}

func (jr *jobRunner) endJob(ctx context.Context, job election.Job, before pgstate.Role, err error) {
	took := jr.rt.Now() - job.Since
	jr.reporter.JobEnds(job, before, took, err) // report first: the agent may exit as soon as the job counts as done
	res := election.JobResult{Kind: job.Kind, At: jr.rt.Now(), For: job.For}
	if err != nil {
		class, pause := jr.server.Classify(err)
		res.Err = errhint.Cause(err)
		res.Class = class
		res.At += pause // the backoff after a failure starts here
		jr.reporter.Result(string(job.Kind) + ": " + err.Error())
		if took < minBackoff {
			jr.rt.Sleep(ctx, minBackoff)
		}
	}
	switch {
	case job.Kind != election.JobStart:
		jr.facts.Results = jr.facts.Results.With(res)
	case !jr.observer.lateStart || err != nil: // a start with an unknown outcome is not a success yet
		jr.observer.recordStart(res)
	}
	jr.facts.Doing = ""
	// Observe the server before the job counts as done, so that the next decision sees its effects.
	jr.observer.observeNow(ctx)
	jr.facts.Job = election.Job{}
	jr.reporter.Publish()
	jr.Wake()
}

// cancel cancels the running job. It does not wait for the job to end.
func (jr *jobRunner) cancel(why string) {
	job := &jr.facts.Job
	if job.Kind == election.JobNone || job.Cancelling {
		return
	}
	job.Cancelling = true
	jr.cancelJob()
	jr.log.Warn("job cancelled", zap.String("job", string(job.Kind)), zap.String("why", why))
}

// finishCommand removes an operator's command and reports its outcome to the requester.
func (jr *jobRunner) finishCommand(id uint64, outcome string) {
	jr.facts.commands = slices.DeleteFunc(slices.Clone(jr.facts.commands), func(c election.Command) bool {
		return c.ID == id
	})
	jr.reporter.Reply(id, outcome)
}

// replyToRestart completes pending restart commands: starting a stopped server satisfies them.
func (jr *jobRunner) replyToRestart(v *election.View, err error) {
	outcome := ""
	if err != nil {
		outcome = err.Error()
	}
	for _, c := range v.Commands {
		if c.Kind == election.CommandRestart {
			jr.finishCommand(c.ID, outcome)
		}
	}
}

// setJobState sets the member state that the running job publishes.
func (jr *jobRunner) setJobState(s election.MemberState) {
	jr.facts.Doing = s
	jr.Wake()
}

// setJobStep publishes what the running job is waiting for.
func (jr *jobRunner) setJobStep(step string) {
	if jr.facts.Job.Step != step {
		jr.facts.Job.Step = step
		jr.Wake()
	}
}
