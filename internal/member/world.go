// Package member is one member of a cluster: what it knows, and the steps by which it keeps its lease, wins and gives away the leader
// key, votes, promises, and carries out what election.Decide says.
//
// It touches nothing itself. Time, the consensus store, the fencer and the server are interfaces: internal/agent fills them with
// those of a machine, test/sim with simulated ones. Both run this code, so what the simulation has tried is what ships.
package member

import (
	"context"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// World is where a member lives: time, and work beside work.
type World interface {
	// Now is the clock of all lease arithmetic, Wall the one on the wall.
	Now() election.Instant
	Wall() time.Time
	// Sleep waits. It returns false if the context ended first.
	Sleep(ctx context.Context, d time.Duration) bool
	// Within bounds a context by a time of this world.
	Within(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// Insist is Within for what must not be called off half way: the deadline of ctx counts, its cancellation does not.
	Insist(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// Life ends with the member.
	Life() context.Context
	// Go runs work beside. The work's context ends with the member's life, or when it is called off.
	Go(work func(context.Context)) (callOff context.CancelFunc)
	NewSignal() Signal
	NewLock() Lock

	// EndFencer kills a fencer that does not answer, if this process may do that.
	EndFencer(pid int) error
}

// Signal wakes the one who waits for it.
type Signal interface {
	// Raise wakes whoever waits, or the next one to come. It does not wait itself.
	Raise()
	// Wait returns true when the signal is raised, and false when the time is over or the context ended.
	Wait(ctx context.Context, d time.Duration) bool
}

// Lock may be held across something that waits, unlike the lock of the Facts.
type Lock interface {
	Lock()
	Unlock()
}

// Store is what a member asks of the consensus store; dcs.Store says what each answer means.
type Store interface {
	Load(ctx context.Context) (election.Cluster, error)
	Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error)
	KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error)
	LeaseGone(ctx context.Context, id election.LeaseID) (bool, error)
	Prove(ctx context.Context) (dcs.Proof, error)
	Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error)
	// WhyNot says which conditions of a transaction do not hold.
	WhyNot(ctx context.Context, txn dcs.Txn) error
}

// FencerClient is a connection to the fencer; fencer.Client says what each call means.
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

// StoreCall bounds one short request to the store. It moves no line of the lease.
const StoreCall = 2 * time.Second
