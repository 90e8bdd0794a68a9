package document

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Any two concurrent writes of the document conflict, and the one that fails needs two more requests. This file orders
// the writes so that a role change meets few conflicts. A delayed renewal is safe, because the holder counts its lease
// from before the call.

const (
	// maxWriteQueueWait limits the wait for the other writes of this process, so that a hung request cannot block a
	// renewal.
	maxWriteQueueWait = 250 * time.Millisecond
	// leaderPriority is how long writes of member keys are deferred after the leader key has been written. All members
	// publish their state at that moment, while the new leader verifies its key before it promotes.
	leaderPriority = 200 * time.Millisecond
)

// boundWrite is like bound, but first waits for the other writes of this process. The wait takes at most a quarter of
// the caller's time.
func (s *Store) boundWrite(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := s.bound(ctx)
	deadline, _ := ctx.Deadline() // bound sets one
	s.mu.Lock()
	wait := min(maxWriteQueueWait, time.Until(deadline)/4)
	if s.writingSince != 0 { // all writes together wait only once for a hung one
		wait = min(wait, s.writingSince+maxWriteQueueWait-s.now())
	}
	s.mu.Unlock()
	select {
	case s.writing <- struct{}{}:
		s.setWritingSince(s.now())
		return ctx, func() { cancel(); s.setWritingSince(0); <-s.writing }
	case <-time.After(wait):
	case <-ctx.Done():
	}
	return ctx, cancel
}

func (s *Store) setWritingSince(at election.Instant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writingSince = at
}

// noteLeader records when the leader key was written. The caller must hold the lock.
func (s *Store) noteLeader(previous, current dcs.Snapshot) {
	old, _ := previous.Get(dcs.KeyLeader)
	if leader, ok := current.Get(dcs.KeyLeader); ok && previous.Revision != 0 && leader.ModRevision != old.ModRevision {
		s.leaderPriorityEnd = s.now() + leaderPriority
	}
}

// yieldToLeader delays a transaction that writes only member keys. The caller calls done after the write, so that
// deferred writes keep their order.
func (s *Store) yieldToLeader(ctx context.Context, txn dcs.Txn) (done func()) {
	urgent := func(op dcs.Op) bool { return !strings.HasPrefix(op.Key, dcs.PrefixMembers) }
	s.mu.Lock()
	end := s.leaderPriorityEnd
	s.mu.Unlock()
	if end <= s.now() || len(txn.Then) == 0 || slices.ContainsFunc(txn.Then, urgent) {
		return func() {}
	}
	select {
	case s.deferring <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	select {
	case <-time.After(end - s.now()):
	case <-ctx.Done():
	}
	return func() { <-s.deferring }
}
