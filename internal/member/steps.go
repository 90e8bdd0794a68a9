package member

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// The initial and maximum backoff after a failed step.
const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = 2 * time.Second
	// repeatLogInterval is how often the same failure of a step is logged.
	repeatLogInterval = 10 * time.Second
	// pendingTimeout is how long a completed write may be missing from the watch before it is repeated.
	pendingTimeout = 2 * time.Second
	// PollInterval is the interval for polling conditions that have no event.
	PollInterval = 5 * time.Millisecond
)

// backoff returns the delay after a failure that followed the given number of earlier ones.
func backoff(earlier int) time.Duration { return min(minBackoff<<min(earlier, 10), maxBackoff) }

// Counters holds the counters that are exported as metrics.
type Counters struct {
	Writes, RenewalsOK, RenewalsFailed     atomic.Uint64
	Votes, Freezes, AbandonedFreezes       atomic.Uint64
	QuorumFailovers, Promises              atomic.Uint64
	FailsafeRoundsOK, FailsafeRoundsFailed atomic.Uint64
}

// Step is the state of a short action that runs concurrently with the decision loop, at most once at a time. The zero
// value has never run.
type Step struct {
	// Name appears in the log and in `pghactl why`.
	Name string
	// Quiet is set if a successful run need not wake the decision loop, because the step wakes it when a fact changes.
	Quiet bool

	busy     bool
	started  election.Instant // start of the last run, or zero
	failures int
	// after is the earliest time for a retry after a failure.
	after election.Instant
	// logged is the last logged failure, and loggedAt its time.
	logged   string
	loggedAt election.Instant
	// pending is a completed write that the snapshot does not show yet. A decision based on the older snapshot must not
	// repeat it: a repeated offer, for example, would replace the first.
	pending struct {
		what     string
		revision int64
		at       election.Instant
	}
}

// stepRunner runs steps, and holds those that execute plans.
type stepRunner struct {
	*shared

	forget, probe, checkLease Step
	// win acquires, adopts or claims the leader key, or replaces its lease. These exclude each other from the choice of
	// the lease until the fencer is armed, or the fencer could get the deadline of the wrong lease.
	win     Step
	release Step
	resign  Step
	// strayKey deletes a leader key without a lease.
	strayKey Step
	// Freezing and thawing exclude each other, as do casting and withdrawing a vote.
	freeze, vote                                   Step
	endFreeze                                      Step
	setSync, writeSync                             Step
	requestPromises, writeFailsafe                 Step
	follow, apply, slots, logicalSlots, checkpoint Step
	reload, policy                                 Step
	status, history, config, initialize            Step
	offer, withdrawOffer, nameCandidate, failover  Step
	restore, upgrade                               Step
	publish, searchWAL                             Step
	admit, preload                                 syncTask
}

func newStepRunner(sh *shared) *stepRunner {
	return &stepRunner{
		shared:  sh,
		admit:   syncTask{Step: Step{Name: "admit synchronous standbys"}},
		preload: syncTask{Step: Step{Name: "preload synchronous_standby_names"}},

		forget:          Step{Name: "drop the leader lease"},
		probe:           Step{Name: "probe other members"},
		checkLease:      Step{Name: "check the former leader's lease"},
		win:             Step{Name: "acquire the leader key"},
		release:         Step{Name: "release the leader key"},
		resign:          Step{Name: "resign as the leader"},
		strayKey:        Step{Name: "delete a leader key without a lease"},
		freeze:          Step{Name: "freeze"},
		vote:            Step{Name: "vote"},
		endFreeze:       Step{Name: "re-enable restore_command"},
		setSync:         Step{Name: "set synchronous standbys"},
		writeSync:       Step{Name: "write the sync key"},
		requestPromises: Step{Name: "request failsafe promises"},
		writeFailsafe:   Step{Name: "write the failsafe key"},
		follow:          Step{Name: "follow"},
		apply:           Step{Name: "apply configuration"},
		slots:           Step{Name: "update replication slots"},
		logicalSlots:    Step{Name: "update logical slots"},
		checkpoint:      Step{Name: "checkpoint"},
		reload:          Step{Name: "retry the configuration reload"},
		policy:          Step{Name: "set the fencer policy"},
		status:          Step{Name: "write the status key"},
		history:         Step{Name: "write the history key"},
		config:          Step{Name: "restore the configuration in the consensus store"},
		initialize:      Step{Name: "write the initialize key"},
		offer:           Step{Name: "offer to become the leader"},
		withdrawOffer:   Step{Name: "withdraw the offer to become the leader"},
		nameCandidate:   Step{Name: "choose a switchover candidate"},
		failover:        Step{Name: "clear the failover request"},
		publish:         Step{Name: "write the member key"},
		restore:         Step{Name: "write the restore key"},
		upgrade:         Step{Name: "write the upgrade key"},
		searchWAL:       Step{Name: "find the end of the WAL"},
	}
}

// once starts a step in the background, unless it is running or backing off after a failure. Its end wakes the decision
// loop, unless it is Quiet.
func (sr *stepRunner) once(s *Step, timeout time.Duration, do func(context.Context) error) {
	if sr.begin(s) {
		sr.run(s, timeout, do)
	}
}

// onceHolding is like once, but also holds another step, so that the two exclude each other.
func (sr *stepRunner) onceHolding(held, s *Step, timeout time.Duration, do func(context.Context) error) {
	if !sr.hold(held) {
		return
	}
	if !sr.begin(s) {
		sr.unhold(held)
		return
	}
	sr.run(s, timeout, func(ctx context.Context) error {
		defer sr.unhold(held)
		return do(ctx)
	})
}

// begin marks a step as running. It returns false if the step is running or backing off.
func (sr *stepRunner) begin(s *Step) bool {
	now := sr.rt.Now()
	if s.busy || now < s.after {
		return false
	}
	if now-s.after > repeatLogInterval {
		s.failures = 0 // an old failure does not increase the backoff
	}
	s.busy = true
	s.started = now
	return true
}

// run runs a step after begin.
func (sr *stepRunner) run(s *Step, timeout time.Duration, do func(context.Context) error) {
	sr.rt.Go(func(ctx context.Context) {
		err := sr.bounded(ctx, timeout, do)
		if pause := sr.ended(s, err); pause > 0 {
			sr.rt.Sleep(ctx, pause)
		}
		if err != nil || !s.Quiet {
			sr.Wake()
		}
	})
}

func (sr *stepRunner) bounded(ctx context.Context, timeout time.Duration, do func(context.Context) error) error {
	ctx, cancel := sr.rt.WithTimeout(ctx, timeout)
	defer cancel()
	return do(ctx)
}

// ended records the outcome of a step and returns the backoff before the next attempt.
func (sr *stepRunner) ended(s *Step, err error) time.Duration {
	s.busy = false
	if err == nil {
		s.failures = 0
		return 0
	}
	now := sr.rt.Now()
	if errors.Is(err, errAwaitsPromotion) {
		s.failures = min(s.failures, 1) // the first commits may wait for this standby
	}
	pause := backoff(s.failures)
	s.failures++
	s.after = now + pause
	fresh := s.logged != err.Error() || now-s.loggedAt >= repeatLogInterval
	if fresh {
		s.logged = err.Error()
		s.loggedAt = now
	}
	if errors.Is(err, context.Canceled) {
		return pause
	}
	sr.reporter.Result(s.Name + ": " + err.Error())
	if fresh && errors.Is(err, errChanged) {
		sr.log.Info("action had no effect", zap.String("action", s.Name), zap.Error(err))
	} else if fresh {
		sr.log.Warn("action failed", zap.String("action", s.Name), zap.Error(err))
	}
	return pause
}

// hold takes a step like a lock. It returns false if the step is running.
func (sr *stepRunner) hold(s *Step) bool {
	if s.busy {
		return false
	}
	s.busy = true
	return true
}

func (sr *stepRunner) unhold(s *Step) {
	s.busy = false
}

// await is like hold, but waits until the step is free or ctx ends.
func (sr *stepRunner) await(ctx context.Context, s *Step) error {
	for !sr.hold(s) {
		if !sr.rt.Sleep(ctx, PollInterval) {
			return errors.New(s.Name + ": still in progress")
		}
	}
	return nil
}

// Running reports whether a step is running.
func (m *Member) Running(s *Step) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return s.busy
}

// mayBegin reports whether a step is neither running nor backing off.
func (sr *stepRunner) mayBegin(s *Step) bool {
	return !s.busy && sr.rt.Now() >= s.after
}

// Last returns when a step last started, or zero, and its error text if that run failed.
func (m *Member) Last(s *Step) (started election.Instant, failure string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.failures > 0 {
		failure = s.logged
	}
	return s.started, failure
}

// written reports whether a completed write is not yet visible in the snapshot at revision seen.
func (sr *stepRunner) written(s *Step, what string, seen int64) bool {
	p := &s.pending
	return p.what == what && p.revision > seen && sr.rt.Now()-p.at <= pendingTimeout
}

// write applies the transaction of a step. While the watch lags, the end of the step leads to the same plan again. The
// caller must therefore check written first, and return errChanged like any other error, so that the step backs off.
func (sr *stepRunner) write(ctx context.Context, s *Step, what string, txn dcs.Txn) error {
	res, err := sr.store.Apply(ctx, txn)
	if err != nil {
		return err
	}
	if !res.Done {
		return errChanged
	}
	sr.wrote(s, what, res.Revision)
	return nil
}

func (sr *stepRunner) wrote(s *Step, what string, revision int64) {
	sr.Count.Writes.Add(1)
	s.pending.what = what
	s.pending.revision = revision
	s.pending.at = sr.rt.Now()
}

var errChanged = errors.New("another member changed the key concurrently")

// minAlignedWait is the shortest interval that AlignWait aligns. Shorter waits belong to work in progress.
const minAlignedWait = time.Second

// AlignWait returns a wait of at most d that ends on a multiple of heartbeat, so that all periodic work wakes at the
// same time. In an idle agent the wake-ups cost more CPU than the work.
func AlignWait(now election.Instant, d, heartbeat time.Duration) time.Duration {
	if heartbeat < minAlignedWait || d < heartbeat-TickSlack(heartbeat) {
		return d
	}
	end := (now + d) / heartbeat * heartbeat
	if end <= now {
		return d
	}
	return end - now
}

// TickSlack returns how much shorter than heartbeat the gap between two ticks may appear. Periodic work uses it so that
// a slow previous run does not make it skip a tick.
func TickSlack(heartbeat time.Duration) time.Duration { return heartbeat / 16 }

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
