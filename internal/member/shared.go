package member

import (
	"context"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// shared holds what every part of a Member uses: the environment, the facts and their lock. It refers to no part.
type shared struct {
	Fencer *Fencer
	Count  Counters

	name, incarnation string
	rt                runtime
	store             store
	server            server
	restorer          restorer
	upgrader          upgrader
	peers             peers
	reporter          reporter
	log               logger

	mu    *stateLock
	facts *Facts
	view  func(*election.View) // Member.fillView

	// These signals request a decision, an observation, a check for a stall and a proof of ownership.
	wakeup, observeSignal, progressSignal, prove Signal
}

// now returns the current View.
func (sh *shared) now() *election.View {
	v := new(election.View)
	sh.view(v)
	return v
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

// promisedUntil returns the time before which this member must not acquire the leader key after a lease expiry.
func (sh *shared) promisedUntil() election.Instant {
	st, _ := sh.Fencer.State()
	return election.PromisedUntil(&sh.facts.Known.Cluster, sh.facts.Policy.TTL, st.PromiseUntil, st.LostAt)
}
