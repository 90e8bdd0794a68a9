package member

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// This file exports the operations that both the host and the member's own steps use. Each takes the lock, and calls
// the part that describes it in full.

// Once starts a step in the background, unless it is running or backing off after a failure. do runs without the lock.
func (m *Member) Once(s *Step, timeout time.Duration, do func(context.Context) error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.steps.once(s, timeout, func(ctx context.Context) error {
		defer m.mu.release().Lock()
		return do(ctx)
	})
}

// MayBegin reports whether a step is neither running nor backing off.
func (m *Member) MayBegin(s *Step) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.steps.mayBegin(s)
}

// LeaderLease returns the leader lease, if any, and the ID of the member's lease.
func (m *Member) LeaderLease() (election.LeaderLease, election.LeaseID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.facts.Leader(), m.facts.Lease.ID
}

// StoreFailed records a failed request to the store, and logs it unless the error is unchanged.
func (m *Member) StoreFailed(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.storeView.storeFailed(err)
}

// WhileSameLeader returns a context that ends after the timeout, when the leader key differs from the one in v, or when
// the agent is stopping.
func (m *Member) WhileSameLeader(
	ctx context.Context, v *election.View, timeout time.Duration,
) (context.Context, context.CancelFunc) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.storeView.whileSameLeader(ctx, v, timeout)
}

// UnresponsiveLeader returns the name of the leader if it has stopped responding to heartbeats, and "" otherwise.
func (m *Member) UnresponsiveLeader() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.heartbeats.unresponsiveLeader()
}

// ObserveNow observes the server even if ctx has ended.
func (m *Member) ObserveNow(ctx context.Context) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.observer.observeNow(ctx)
}

// CancelJob cancels the running job.
func (m *Member) CancelJob(why string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.jobs.cancel(why)
}

// FinishCommand removes an operator's command and reports its outcome to the requester.
func (m *Member) FinishCommand(id uint64, outcome string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.jobs.finishCommand(id, outcome)
}

// Kill kills the server and returns when none of its processes is left.
func (m *Member) Kill(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stopper.kill(ctx)
}

// ConfirmDestructive returns an error if the leader has changed since v, for example to this member.
func (m *Member) ConfirmDestructive(ctx context.Context, v *election.View) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.data.confirmDestructive(ctx, v)
}

// Adopt returns the transaction that initializes the cluster in the store from the existing local data.
func (m *Member) Adopt(v *election.View) dcs.Txn {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.executor.adoptTxn(v)
}

// Stop signals the postmaster to shut down.
func (g *Fencer) Stop(ctx context.Context, mode fencer.StopMode) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.stop(ctx, mode)
}

// Reload signals the server to reload its configuration. A failed reload is retried in the background.
func (g *Fencer) Reload(ctx context.Context) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.reload(ctx)
}

// Refresh queries the fencer's state.
func (g *Fencer) Refresh(ctx context.Context) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.refresh(ctx)
}
