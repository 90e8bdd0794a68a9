// Package member implements one member of a cluster: its observed state, and the steps by which it renews its lease,
// acquires and releases the leader key, votes, gives failsafe promises, and executes the plans of election.Decide.
//
// The package performs no I/O itself. The clock, the consensus store, the fencer and the server are interfaces, which
// internal/agent implements for a real host and test/sim for a simulated one. The simulator therefore tests the code
// that ships.
//
// [Member] runs the decision loop. The work is done by its parts:
//
//   - Leadership: leaseRenewer, leaderKeyWriter, fencerDeadline, failsafe and leaderHealth.
//   - Quorum failover: heartbeatSender, voter and syncSet.
//   - Observation: storeView, observer, faultMonitor and publisher.
//   - The server: configFiles, stopper, starter, dataJobs and bootstrapper.
//   - Execution of plans: executor, stepRunner and jobRunner.
//
// The fields of a part are the parts that it calls, followed by its own state. Common state is in [Facts]. One lock
// guards both. The member's code holds it at all times, except during a wait or a call to its environment; lock.go has
// the rules.
package member

import (
	"context"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// Runtime provides the clock, goroutines and locks that a member runs on.
type Runtime interface {
	// Now is the monotonic clock used for all lease arithmetic. Wall is the wall clock.
	Now() election.Instant
	Wall() time.Time
	// Sleep waits for d. It returns false if ctx ends first.
	Sleep(ctx context.Context, d time.Duration) bool
	// WithTimeout is like context.WithTimeout on the runtime's clock.
	WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// Uninterruptible is like WithTimeout, but inherits only the deadline of ctx and not its cancellation.
	Uninterruptible(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// Context returns a context that ends when the member stops.
	Context() context.Context
	// Go runs work concurrently. Its context ends when the member stops or cancel is called.
	Go(work func(context.Context)) (cancel context.CancelFunc)
	NewSignal() Signal
	NewLock() Lock

	// KillFencer kills an unresponsive fencer, if this process has permission to.
	KillFencer(pid int) error
}

// Signal wakes one waiter.
type Signal interface {
	// Raise wakes the current waiter, or else the next one. It does not block.
	Raise()
	// Wait returns true when the signal is raised, and false when d has elapsed or ctx has ended.
	Wait(ctx context.Context, d time.Duration) bool
}

// Lock is a mutex that, unlike Options.FactsLock, stays held during waits and calls to the environment.
type Lock interface {
	Lock()
	Unlock()
}

// Store is the part of dcs.Store that a member uses.
type Store interface {
	Load(ctx context.Context) (election.Cluster, error)
	Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error)
	KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error)
	LeaseGone(ctx context.Context, id election.LeaseID) (bool, error)
	Prove(ctx context.Context) (dcs.Proof, error)
	Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error)
	// WhyNot returns an error that names the conditions of txn that do not hold.
	WhyNot(ctx context.Context, txn dcs.Txn) error
}

// FencerClient is a connection to the fencer. See fencer.Client for the meaning of each method.
type FencerClient interface {
	State(ctx context.Context) (fencer.State, error)
	Arm(ctx context.Context, t fencer.Token) error
	Renew(ctx context.Context, arm uint64, leaderRevision int64, until time.Duration) error
	Disarm(ctx context.Context, arm uint64) error
	Start(ctx context.Context, spec fencer.StartSpec) (int, error)
	Promote(ctx context.Context, arm uint64) error
	Stop(ctx context.Context, mode fencer.StopMode) error
	Signal(ctx context.Context, sig syscall.Signal) error
	Kill(ctx context.Context) error
	Promise(ctx context.Context, until time.Duration) error
	SetPolicy(ctx context.Context, p fencer.Policy) error
	Replace(ctx context.Context) error
	Adopt(ctx context.Context) error
}

// StoreTimeout bounds one short request to the store. It does not affect any lease deadline.
const StoreTimeout = 2 * time.Second
