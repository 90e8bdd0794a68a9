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
	jr.mu.Lock()
	defer jr.mu.Unlock()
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
	jr.recordResult(job, res, err)
	// Observe the server before the job counts as done, so that the next decision sees its effects.
	jr.observer.ObserveNow(ctx)
	jr.markDone()
	jr.reporter.Publish()
	jr.Wake()
}

func (jr *jobRunner) recordResult(job election.Job, res election.JobResult, err error) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	switch {
	case job.Kind != election.JobStart:
		jr.facts.Results = jr.facts.Results.With(res)
	case !jr.observer.lateStart || err != nil: // a start with an unknown outcome is not a success yet
		jr.observer.recordStart(res)
	}
	jr.facts.Doing = ""
}

func (jr *jobRunner) markDone() {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	jr.facts.Job = election.Job{}
}

// CancelJob cancels the running job. It does not wait for the job to end.
func (jr *jobRunner) CancelJob(why string) {
	cancelJob, kind := jr.markCancelling()
	if cancelJob != nil {
		cancelJob()
		jr.log.Warn("job cancelled", zap.String("job", string(kind)), zap.String("why", why))
	}
}

// markCancelling returns the function that cancels the job, or nil if there is no job or it was cancelled before.
func (jr *jobRunner) markCancelling() (context.CancelFunc, election.JobKind) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	if jr.facts.Job.Kind == election.JobNone || jr.facts.Job.Cancelling {
		return nil, election.JobNone
	}
	jr.facts.Job.Cancelling = true
	return jr.cancelJob, jr.facts.Job.Kind
}

// FinishCommand removes an operator's command and reports its outcome to the requester.
func (jr *jobRunner) FinishCommand(id uint64, outcome string) {
	jr.removeCommand(id)
	jr.reporter.Reply(id, outcome)
}

func (jr *jobRunner) removeCommand(id uint64) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	jr.facts.commands = slices.DeleteFunc(slices.Clone(jr.facts.commands), func(c election.Command) bool {
		return c.ID == id
	})
}

// replyToRestart completes pending restart commands: starting a stopped server satisfies them.
func (jr *jobRunner) replyToRestart(v *election.View, err error) {
	outcome := ""
	if err != nil {
		outcome = err.Error()
	}
	for _, c := range v.Commands {
		if c.Kind == election.CommandRestart {
			jr.FinishCommand(c.ID, outcome)
		}
	}
}

// setJobState sets the member state that the running job publishes.
func (jr *jobRunner) setJobState(s election.MemberState) {
	jr.recordState(s)
	jr.Wake()
}

func (jr *jobRunner) recordState(s election.MemberState) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	jr.facts.Doing = s
}

// setJobStep publishes what the running job is waiting for.
func (jr *jobRunner) setJobStep(step string) {
	if jr.recordStep(step) {
		jr.Wake()
	}
}

func (jr *jobRunner) recordStep(step string) (changed bool) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	changed = jr.facts.Job.Step != step
	jr.facts.Job.Step = step
	return changed
}

func (jr *jobRunner) forgetResult(kind election.JobKind) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	jr.facts.ForgetResult(kind)
}
