package member

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// shared holds what every part of a Member uses: the environment, the facts and their lock. It refers to no part.
type shared struct {
	Fencer *Fencer
	Count  Counters

	name, incarnation string
	rt                Runtime
	store             Store
	server            Server
	restorer          Restorer
	upgrader          Upgrader
	peers             Peers
	reporter          Reporter
	log               *zap.Logger

	// mu guards the facts and the mutable fields of all parts, so that a View shows a single moment. It is never held
	// across a blocking call. It is taken after any Lock, and before the mutex of the Fencer.
	mu    sync.Locker
	facts *Facts
	view  func(*election.View) // Member.View

	// These signals request a decision, an observation, a check for a stall and a proof of ownership.
	wakeup, observeSignal, progressSignal, prove Signal
}

// cluster returns the last snapshot of the store. Its slices are shared and must not be modified.
func (sh *shared) cluster() election.Cluster {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.facts.Known.Cluster
}

// now returns the current View.
func (sh *shared) now() *election.View {
	v := new(election.View)
	sh.view(v)
	return v
}

// LeaderLease returns the leader lease, if any, and the ID of the member's lease.
func (sh *shared) LeaderLease() (election.LeaderLease, election.LeaseID) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.facts.Leader(), sh.facts.Lease.ID
}

// Wake triggers a new decision, because a fact may have changed. It does not block.
func (sh *shared) Wake() { sh.wakeup.Raise() }

// ProveNow requests an immediate proof of ownership.
func (sh *shared) ProveNow() { sh.prove.Raise() }

// ObserveSoon wakes the server observer. It does not block.
func (sh *shared) ObserveSoon() { sh.observeSignal.Raise() }

// apply applies a transaction with the default timeout.
func (sh *shared) apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	ctx, cancel := sh.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	return sh.store.Apply(ctx, txn)
}

// promisedUntil returns the time before which this member must not acquire the leader key after a lease expiry. The
// caller must hold the lock.
func (sh *shared) promisedUntil() election.Instant {
	st, _ := sh.Fencer.State()
	return election.PromisedUntil(&sh.facts.Known.Cluster, sh.facts.Policy.TTL, st.PromiseUntil, st.LostAt)
}
