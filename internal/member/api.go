package member

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// This file forwards the exported methods of Member to its parts, where they are described in full.

// Once starts a step in the background, unless it is running or backing off after a failure.
func (m *Member) Once(s *Step, timeout time.Duration, do func(context.Context) error) {
	m.steps.Once(s, timeout, do)
}

// Running reports whether a step is running.
func (m *Member) Running(s *Step) bool {
	return m.steps.Running(s)
}

// MayBegin reports whether a step is neither running nor backing off.
func (m *Member) MayBegin(s *Step) bool {
	return m.steps.MayBegin(s)
}

// Last returns when a step last started, or zero, and its error text if that run failed.
func (m *Member) Last(s *Step) (started election.Instant, failure string) {
	return m.steps.Last(s)
}

// StoreFailed records a failed request to the store, and logs it unless the error is unchanged.
func (m *Member) StoreFailed(err error) {
	m.storeView.StoreFailed(err)
}

// WhileSameLeader returns a context that ends after the timeout, when the leader key differs from the one in v, or when
// the agent is stopping.
func (m *Member) WhileSameLeader(
	ctx context.Context, v *election.View, timeout time.Duration,
) (context.Context, context.CancelFunc) {
	return m.storeView.WhileSameLeader(ctx, v, timeout)
}

// RecordVoterHeartbeat records that a voter had not voted against the given leader key at the given time.
func (m *Member) RecordVoterHeartbeat(voter string, revision int64, responded election.Instant) {
	m.health.RecordVoterHeartbeat(voter, revision, responded)
}

// ServeUntil returns until when this member may pass health checks as the leader, or zero if it may not.
func (m *Member) ServeUntil() election.Instant {
	return m.health.ServeUntil()
}

// ServePermit returns the inputs of ServeUntil for a process that responds to health checks after the agent has exited.
func (m *Member) ServePermit() lease.Permit {
	return m.health.ServePermit()
}

// Detach prepares for the agent to exit while the server of a paused cluster keeps running (row H-180).
func (m *Member) Detach(ctx context.Context) {
	m.deadline.Detach(ctx)
}

// KeepLease renews the lease until ctx ends. It calls settled once the leader lease of the previous agent process has
// been resumed or dropped.
func (m *Member) KeepLease(ctx context.Context, settled func()) error {
	return m.lease.KeepLease(ctx, settled)
}

// RaftTerm returns the term of the consensus store in which the lease was last renewed.
func (m *Member) RaftTerm() uint64 {
	return m.lease.RaftTerm()
}

// Reconnected re-arms a new fencer that has no token.
func (m *Member) Reconnected(ctx context.Context) {
	m.lease.Reconnected(ctx)
}

// Promise handles a failsafe request from a primary that cannot reach the store.
func (m *Member) Promise(
	ctx context.Context,
	requester string,
	received election.Instant,
	ttl time.Duration,
) (v *election.View, refused string) {
	return m.failsafe.Promise(ctx, requester, received, ttl)
}

// KeepHeartbeat sends heartbeats to the leader whenever this member is a voter.
func (m *Member) KeepHeartbeat(ctx context.Context) error {
	return m.heartbeats.KeepHeartbeat(ctx)
}

// RecordHeartbeat records a response of the leader, even a late one.
func (m *Member) RecordHeartbeat(revision int64, timestamp election.Instant) {
	m.heartbeats.RecordHeartbeat(revision, timestamp)
}

// UnresponsiveLeader returns the name of the leader if it has stopped responding to heartbeats, and "" otherwise.
func (m *Member) UnresponsiveLeader() string {
	return m.heartbeats.UnresponsiveLeader()
}

// KeepObserving observes the server periodically and after each ObserveSoon, until ctx ends.
func (m *Member) KeepObserving(ctx context.Context) error {
	return m.observer.KeepObserving(ctx)
}

// ObserveNow observes the server even if ctx has ended, because the previous observation would otherwise be taken as
// current.
func (m *Member) ObserveNow(ctx context.Context) {
	m.observer.ObserveNow(ctx)
}

// KeepCheckingProgress checks the leader's primary for a stall, and tests the local disks during one, until ctx ends.
func (m *Member) KeepCheckingProgress(ctx context.Context, probe StallProbe) error {
	return m.faultMonitor.KeepCheckingProgress(ctx, probe)
}

// SessionRefused records that the server with the given postmaster refuses new sessions because of its own fault.
func (m *Member) SessionRefused(postmaster int, cause string, restartable bool) {
	m.faultMonitor.SessionRefused(postmaster, cause, restartable)
}

// SessionAccepted records that no fault of the server prevents new sessions.
func (m *Member) SessionAccepted() {
	m.faultMonitor.SessionAccepted()
}

// CancelJob cancels the running job.
func (m *Member) CancelJob(why string) {
	m.jobs.CancelJob(why)
}

// FinishCommand removes an operator's command and reports its outcome to the requester.
func (m *Member) FinishCommand(id uint64, outcome string) {
	m.jobs.FinishCommand(id, outcome)
}

// ChangeFiles calls write while holding the lock on the configuration files.
func (m *Member) ChangeFiles(write func() error) error {
	return m.files.ChangeFiles(write)
}

// SetStopHooks installs the hooks for planned stops. It must be called before the member runs.
func (m *Member) SetStopHooks(h StopHooks) {
	m.stopper.SetStopHooks(h)
}

// Kill kills the server and returns when none of its processes is left.
func (m *Member) Kill(ctx context.Context) error {
	return m.stopper.Kill(ctx)
}

// ConfirmDestructive returns an error if the leader has changed since v, for example to this member.
func (m *Member) ConfirmDestructive(ctx context.Context, v *election.View) error {
	return m.data.ConfirmDestructive(ctx, v)
}

// Adopt returns the transaction that initializes the cluster in the store from the existing local data.
func (m *Member) Adopt(v *election.View) dcs.Txn {
	return m.executor.Adopt(v)
}

// Tasks lists the member's background steps for `pghactl why`.
func (m *Member) Tasks() []Task {
	return m.executor.Tasks()
}
