package document

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
)

// Any two concurrent writes of the document conflict, and the one that fails needs two more requests. This file orders
// the writes so that a role change meets few conflicts. It only delays requests, so safety does not depend on it.

const (
	// maxWriteQueueWait limits the wait for the other writes of this process, so that a hung request cannot block a
	// renewal.
	maxWriteQueueWait = 250 * time.Millisecond
	// leaderPriority is how long writes of member keys are deferred after the leader key has been written. All members
	// publish their state at that moment, while the new leader verifies its key before it promotes.
	leaderPriority = 200 * time.Millisecond
)

// boundWrite is like bound, but first waits for the other writes of this process.
func (s *Store) boundWrite(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := s.bound(ctx)
	select {
	case s.writing <- struct{}{}:
		return ctx, func() { cancel(); <-s.writing }
	case <-time.After(maxWriteQueueWait):
	case <-ctx.Done():
	}
	return ctx, cancel
}

// noteLeader records when the leader key was written. The caller must hold the lock.
func (s *Store) noteLeader(previous, current dcs.Snapshot) {
	old, _ := previous.Get(dcs.KeyLeader)
	if leader, ok := current.Get(dcs.KeyLeader); ok && previous.Revision != 0 && leader.ModRevision != old.ModRevision {
		s.leaderPriorityEnd = s.now() + leaderPriority
	}
}

// yieldToLeader delays a transaction that writes only member keys, by at most leaderPriority.
func (s *Store) yieldToLeader(ctx context.Context, txn dcs.Txn) {
	urgent := func(op dcs.Op) bool { return !strings.HasPrefix(op.Key, dcs.PrefixMembers) }
	s.mu.Lock()
	wait := s.leaderPriorityEnd - s.now()
	s.mu.Unlock()
	if wait <= 0 || len(txn.Then) == 0 || slices.ContainsFunc(txn.Then, urgent) {
		return
	}
	select {
	case <-time.After(wait):
	case <-ctx.Done():
	}
}
