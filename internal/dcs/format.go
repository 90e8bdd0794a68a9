package dcs

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/election"
)

// KeyFormat holds the format of all keys of the cluster, as a decimal number. Only the leader writes it.
const KeyFormat = "pgha/format"

// Format returns the format of the keys in s.
func (s Snapshot) Format() storedformat.Number {
	kv, _ := s.Get(KeyFormat)
	return storedformat.Parse(string(kv.Value))
}

// CheckFormat returns a *storedformat.Error unless this version can read the keys in s.
func (s Snapshot) CheckFormat() error { return s.Format().Check("the cluster in the consensus store") }

// RefuseOtherFormats returns the store for the named member. While the keys have a format that this version cannot read,
// the result behaves as if the member were cut off from the store, which the rules already handle safely.
//
// The holder of the leader key is exempt. A leader stores only a number that it can read, so any other one is a mistake,
// which must not stop the primary. The result is an Inspector if store is.
func RefuseOtherFormats(store Store, member string) Store {
	gate := &formatGate{Store: store, member: member}
	if inspector, ok := store.(Inspector); ok {
		return struct {
			Store
			Inspector
		}{gate, inspector}
	}
	return gate
}

// formatGate passes LeaseGone and Revoke on: the first reads no key, and the second only ends the caller's lease.
type formatGate struct {
	Store
	member string
	// refusal is that of the last watched snapshot. Load does not set it, because its result may be older.
	refusal atomic.Pointer[error]
}

func (g *formatGate) check(s Snapshot) error {
	if leader, _ := s.Get(KeyLeader); string(leader.Value) == g.member {
		return nil
	}
	if err := s.CheckFormat(); err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return nil
}

func (g *formatGate) refused() error {
	if err := g.refusal.Load(); err != nil {
		return *err
	}
	return nil
}

func (g *formatGate) Load(ctx context.Context) (Snapshot, error) {
	s, err := g.Store.Load(ctx)
	if err == nil {
		err = g.check(s)
	}
	if err != nil {
		return Snapshot{}, err
	}
	return s, nil
}

func (g *formatGate) Watch(ctx context.Context) <-chan Update {
	out := make(chan Update)
	go func() {
		defer close(out)
		var readable Snapshot
		for u := range g.Store.Watch(ctx) {
			if u.Err == nil {
				refusal, earlier := g.check(u.Snapshot), g.refused()
				g.refusal.Store(&refusal)
				if refusal != nil && earlier != nil && len(u.Vanished) == 0 {
					continue // each write of the leader would log the refusal again
				}
				u.Err = refusal
			}
			if u.Err == nil {
				readable = u.Snapshot
			}
			u.Snapshot = readable
			select {
			case out <- u:
			case <-ctx.Done():
			}
		}
	}()
	return out
}

func (g *formatGate) Grant(ctx context.Context, ttl time.Duration) (Grant, error) {
	if err := g.refused(); err != nil {
		return Grant{}, err
	}
	return g.Store.Grant(ctx, ttl)
}

func (g *formatGate) KeepAlive(ctx context.Context, id election.LeaseID) (KeepAlive, error) {
	if err := g.refused(); err != nil {
		return KeepAlive{}, err
	}
	return g.Store.KeepAlive(ctx, id)
}

func (g *formatGate) Prove(ctx context.Context) (Proof, error) {
	if err := g.refused(); err != nil {
		return Proof{}, err
	}
	return g.Store.Prove(ctx)
}

func (g *formatGate) Apply(ctx context.Context, txn Txn) (TxnResult, error) {
	if err := g.refused(); err != nil {
		return TxnResult{}, err
	}
	return g.Store.Apply(ctx, txn)
}
