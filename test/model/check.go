package model

import "fmt"

// violation identifies a violated invariant.
type violation uint8

// The invariants. doc.go lists their numbers.
const (
	violNone violation = iota
	violRefused
	violFollowFrozen
	violDivergence
	violDestroyed
	violAuthority
	violFence
	violTwoWriters
	violAckLost
	violHolderLacks
	violAckAfter
	violVote
	violFrozenMoved
	violQuorum
	violInherit
	violStaleSync
	violUnarmed
	violDown
	violHealth
	violEarlyAcquire
	violHandOver
	violRestored
	violFlapping
	violConfirmed
)

func (v violation) String() string {
	switch v {
	case violNone:
		return "no violation"
	case violRefused:
		return "the guard rejected a plan"
	case violFollowFrozen:
		return "I-07: a frozen member follows the leader that it voted against"
	case violDivergence:
		return "I-17: a standby streams across an undetected divergence"
	case violDestroyed:
		return "I-18: a rewind or clone overwrites an acknowledged commit that its source lacks"
	case violAuthority:
		return "I-01: the leader changed without a new epoch"
	case violFence:
		return "I-02: the fencer's deadline is later than the lease expiry"
	case violTwoWriters:
		return "I-03: two servers can acknowledge commits at the same time"
	case violAckLost:
		return "I-04: a new leader lacks an acknowledged commit"
	case violHolderLacks:
		return "I-04: a new primary lacks an acknowledged commit"
	case violAckAfter:
		return "I-05: a commit is acknowledged that the current leader lacks"
	case violVote:
		return "I-06: a vote reports less WAL than the voter has"
	case violFrozenMoved:
		return "I-07: a member with an active vote received more WAL"
	case violQuorum:
		return "I-08: commits can be confirmed by standbys that a failover quorum need not include"
	case violInherit:
		return "I-09: the published quorum configuration allows a failover that would lose an acknowledged commit"
	case violStaleSync:
		return "I-10: a previous leader's quorum configuration was published in a later leader epoch"
	case violUnarmed:
		return "I-12: a server is writable and its fencer is not armed"
	case violDown:
		return "I-13: the key was released or handed over while a server process could still write"
	case violHealth:
		return "I-14: two servers pass the primary health check"
	case violConfirmed:
		return "I-14: the voters' heartbeats confirm a primary that has a successor"
	case violEarlyAcquire:
		return "I-16: the key was acquired by lease expiry while another server could still write"
	case violRestored:
		return "I-17: a member that follows the new leader restored WAL of the old timeline beyond the fork"
	case violFlapping:
		return "L3: the leader keeps changing after the last fault"
	case violHandOver:
		return "I-04: a handover lost an acknowledged commit"
	}
	return fmt.Sprintf("violation %d", uint8(v))
}

// check returns the invariant that a state violates, or violNone.
func (w *world) check(s *State) violation {
	if s.broken != 0 {
		return violation(s.broken)
	}
	if v := w.checkWriters(s); v != violNone {
		return v
	}
	if w.sync() {
		return w.checkSync(s)
	}
	return violNone
}

// canWrite reports whether a server can acknowledge commits now or as soon as its node thaws.
func (w *world) canWrite(s *State, i int) bool {
	m := &s.m[i]
	if !m.writable() {
		return false
	}
	return m.frozen == 0 || m.tok.armed == 0 || m.tok.age < fenceDue
}

// checkWriters checks I-02, I-03, I-12 and I-14.
func (w *world) checkWriters(s *State) violation {
	writers, healthy := 0, 0
	c := w.content(s.store)
	for i := range w.n {
		m := &s.m[i]
		if w.canWrite(s, i) {
			writers++
		}
		if m.server == serverPrimary && m.tok.armed == 0 || m.server == serverPromoting && m.tok.armed == 0 {
			return violUnarmed
		}
		if m.tok.armed != 0 && m.tok.rev == c.leader.rev && m.tok.rev != 0 && !w.cfg.Failsafe &&
			s.leases[c.leader.lease.member()].age[c.leader.lease.generation()] > m.tok.age && !w.cfg.ClockStops {
			return violFence
		}
		if m.agentUp() && m.leaderLease.rev != 0 && m.leaderLease.age == fresh && m.tok.armed != 0 &&
			m.server == serverPrimary &&
			m.job.kind == jobNone {
			healthy++
		}
	}
	if s.ghost.active != 0 && s.ghost.age < fenceDue {
		writers++
	}
	switch {
	case w.sync():
		return violNone // in the synchronous modes, votes exclude a second writer, not time
	case writers > 1:
		return violTwoWriters
	case healthy > 1:
		return violHealth
	}
	return violNone
}

// checkTxn checks a transaction immediately before the store commits it. It ignores transactions whose conditions fail.
func (w *world) checkTxn(s *State, id ref) {
	if a := w.try(s.store, id); !a.done || !a.fits || s.broken != 0 {
		return
	}
	t := w.txn(id)
	m := &s.m[t.owner]
	switch t.kind {
	case txnRelease, txnHandOver:
		if m.writable() {
			s.broken = uint8(violDown)
		}
	case txnAcquire:
		for j := range w.n {
			if w.sync() && s.m[j].tok.rev != w.content(s.store).gone.rev {
				continue // deposed by votes, so its commits are never confirmed
			}
			if j != t.owner && w.canWrite(s, j) && !w.cfg.ClockStops {
				s.broken = uint8(violEarlyAcquire)
			}
		}
		if s.ghost.active != 0 && s.ghost.age < fenceDue {
			s.broken = uint8(violEarlyAcquire)
		}
	default: // neither gives the key away nor acquires it by lease expiry
	}
}

// checkDone checks the state immediately after a transaction has committed.
func (w *world) checkDone(s *State, t *transaction) {
	if s.broken != 0 {
		return
	}
	holder := t.owner
	switch t.kind {
	case txnAcquire, txnQuorumFailover:
	case txnHandOver:
		holder = int(w.content(s.store).leader.name) - 1
	default:
		return
	}
	if !w.sync() && t.kind == txnAcquire {
		return // asynchronous mode guarantees only bounded loss
	}
	if k := &w.content(s.store).sync; s.m[holder].wal.n == 0 || k.has != 0 && k.data != s.m[holder].data {
		return // its disk was replaced after the request; a separate check covers its promotion
	}
	for c := range s.commits {
		if s.commits[c].state == commitAcked && s.m[holder].wal.position(c) == 0 {
			s.broken = uint8(violAckLost)
			if t.kind == txnHandOver {
				s.broken = uint8(violHandOver)
			}
		}
	}
}

// checkAck verifies, in the synchronous modes, that the current leader has a commit that was just acknowledged. Other
// checks cover later leaders.
func (w *world) checkAck(s *State, i, c int) {
	holder := w.content(s.store).leader.name
	if !w.sync() || holder == 0 || int(holder) == i+1 {
		return
	}
	if s.m[holder-1].wal.position(c) == 0 {
		s.broken = uint8(violAckAfter)
	}
}
