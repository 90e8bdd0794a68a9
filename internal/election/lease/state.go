package lease

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Lease is a lease in the store.
type Lease struct {
	ID           election.LeaseID // zero if there is no lease
	TTL          time.Duration    // as granted
	RequestedTTL time.Duration    // as requested; the store may enforce a minimum
	Sent         election.Instant // taken just before sending the grant or the last successful keep-alive
	// Term is the Raft term of the last keep-alive, or zero after a grant. A grant goes through the Raft log, which a
	// deposed etcd leader cannot write to.
	Term uint64
}

// LeaderLease returns the leader lease won by a transaction that attached the leader key to l. sure is false if the
// last keep-alive was served in another Raft term, possibly by a deposed etcd leader. The key is attached to the lease
// regardless, and is then adopted with a separate proof.
func (l Lease) LeaderLease(revision int64, term uint64) (own election.LeaderLease, sure bool) {
	return election.LeaderLease{Revision: revision, Lease: l.ID, Sent: l.Sent, TTL: l.TTL}, l.Term == 0 ||
		l.Term == term
}

// StateMachine tracks an agent's lease and the leader key that it holds. The zero value has neither.
type StateMachine struct {
	Lease Lease
	// Leadership is the leader lease. While Claim is set it represents the bootstrap claim instead, for which the
	// fencer is armed although there is no leader key.
	Leadership election.LeaderLease
	Claim      bool
	// Armed is the number under which the fencer was armed for it, or zero.
	Armed uint64
	// Releasing is the revision of a leader key that a request in flight may release at any time; no writable server is
	// started under it. Released is the last such revision. It is retained because the request may be delayed.
	Releasing, Released int64
	// foreign is the time since which a leader key that this agent has not won has been attached to the lease.
	foreign election.Instant
	// ReplacedAt is when a lease was last granted in place of one that had ended, or zero.
	ReplacedAt election.Instant
	granted    bool
}

// Granted records a lease that the store granted while the member had none.
func (sm *StateMachine) Granted(l Lease) {
	if sm.granted {
		sm.ReplacedAt = l.Sent
	}
	sm.Lease, sm.granted = l, true
}

// Leader returns the leader lease, or the zero value while the member holds only the bootstrap claim.
func (sm StateMachine) Leader() election.LeaderLease {
	if sm.Claim {
		return election.LeaderLease{}
	}
	return sm.Leadership
}

// TTLOf returns the TTL of the given lease, or zero if it is not the current one.
func (sm StateMachine) TTLOf(id election.LeaseID) time.Duration {
	if sm.Lease.ID != id {
		return 0
	}
	return sm.Lease.TTL
}

// Expired records that the lease no longer exists in the store.
func (sm *StateMachine) Expired(id election.LeaseID) {
	if sm.Lease.ID == id {
		sm.Lease = Lease{}
	}
}

// Won records a leader key or bootstrap claim that this agent has just won.
func (sm *StateMachine) Won(own election.LeaderLease, claim bool) {
	sm.Leadership, sm.Claim = own, claim
}

// ArmedFor records that the fencer is armed for the given leader key revision.
func (sm *StateMachine) ArmedFor(revision int64, armed uint64) {
	if sm.Leadership.Revision == revision {
		sm.Armed = armed
	}
}

// Disarmed records that the fencer is no longer armed under the given number.
func (sm *StateMachine) Disarmed(armed uint64) {
	if sm.Armed == armed {
		sm.Armed = 0
	}
}

// Prolong extends the leader lease by a new proof or new promises. The fencer must have acknowledged the deadline.
func (sm *StateMachine) Prolong(own election.LeaderLease) {
	if !sm.Leadership.Held() || sm.Leadership.Revision != own.Revision {
		return
	}
	sm.Leadership.Sent, sm.Leadership.TTL = max(sm.Leadership.Sent, own.Sent), min(sm.Leadership.TTL, own.TTL)
	sm.Leadership.Promised = max(sm.Leadership.Promised, own.Promised)
}

// Drop clears the leader lease and returns the arm number to disarm, or zero. handsOff leaves the fencer, and with it
// the server, of a paused cluster untouched.
func (sm *StateMachine) Drop(handsOff bool) (disarm uint64) {
	sm.Leadership = election.LeaderLease{}
	sm.Claim = false
	sm.Releasing = 0
	if handsOff {
		return 0
	}
	disarm, sm.Armed = sm.Armed, 0
	return disarm
}

// Release records that a request may release the leader key at the given revision from now on.
func (sm *StateMachine) Release(revision int64) { sm.Releasing, sm.Released = revision, revision }

// NotSent reverts Release when the request was not executed and never will be.
func (sm *StateMachine) NotSent() { sm.Releasing = 0 }

// Settled records the outcome of a release. revision is the key's current revision, or zero if it was released. In that
// case Release stays in effect until Drop or Lose.
func (sm *StateMachine) Settled(was, revision int64) {
	if revision == 0 {
		return
	}
	sm.Releasing = 0
	if sm.Leadership.Revision == was {
		sm.Leadership.Revision = revision
	}
}

// ReleasePending reports whether a request in flight may release the leader key at the given revision.
func (sm StateMachine) ReleasePending(revision int64) bool {
	return sm.Releasing != 0 && sm.Releasing == revision
}

// Keeps reports whether this member has a leader lease and is not releasing the key at the given revision.
func (sm StateMachine) Keeps(revision int64) bool {
	return sm.Leadership.Held() && !sm.ReleasePending(revision)
}

// Lose records that the leader key of an earlier incarnation disappeared before it could be rewritten. Any key now
// attached to that lease does not belong to this agent.
func (sm *StateMachine) Lose(own election.LeaderLease) {
	sm.Leadership, sm.Releasing = election.LeaderLease{}, 0
	sm.Expired(own.Lease)
}

// Exchange replaces the current lease with l. The key is about to move, so the shorter of the two TTLs applies. It
// returns the previous lease, which the caller restores if the key does not move.
func (sm *StateMachine) Exchange(l Lease) (before Lease) {
	before, sm.Lease = sm.Lease, l
	sm.Leadership.TTL = min(sm.Leadership.TTL, l.TTL)
	return before
}

// Moved records that the leader key is attached to the new lease.
func (sm *StateMachine) Moved(was, revision int64, l Lease) {
	if sm.Leadership.Revision == was {
		sm.Leadership = sm.Leadership.Reattached(revision, l.ID, l.TTL, l.Sent)
	}
}

// ResolveRelease determines from a read of the store the state of a leader key that a request may have released. If
// known is true, the key is held at the returned revision, or released if that is zero. Otherwise the request may still
// be in flight, and the caller must rewrite the key under the same lease, which changes the revision that the request
// compares.
func ResolveRelease(own election.LeaderLease, c *election.Cluster, name string) (revision int64, known bool) {
	other, taken := c.Member(name)
	l := c.Leader
	switch {
	case !l.Present || l.Lease != own.Lease:
		return 0, true
	case l.ModRevision < own.Revision:
		return 0, true // the store was rolled back, and may have lost a handover
	case l.Name != name && taken && other.Lease != own.Lease:
		return 0, true // this member was renamed to another member's name; two members with one name must not lead
	default:
		return l.ModRevision, l.ModRevision != own.Revision && l.Name == name // an earlier attempt succeeded
	}
}

// Resume restores the state that the fencer kept while no agent was running. The arm number is retained in any case, to
// disarm the fencer once the server is down. left is true if the previous agent exited during a pause and left a
// primary running.
//
// It returns the time until which the store should be queried for the key, or zero if there is nothing to resume. After
// a pause there is nothing to resume without a running primary, because the key may come from a restored store.
func (sm *StateMachine) Resume(f election.Fencer, left bool, e Env) (until election.Instant) {
	if f.Armed {
		sm.Armed = f.Arm
	}
	hasToken := f.Revision != 0 && f.Lease != 0
	switch {
	case !f.Armed && !left || !hasToken:
		return 0
	case left: // the deadline does not apply during a pause; the key is valid while it is attached to its lease
		return max(f.Until, e.Now+e.TTL)
	default:
		return f.Until
	}
}

// Resumed adopts that leader lease after the store has confirmed it.
func (sm *StateMachine) Resumed(f election.Fencer, a Response) {
	sm.Lease = Lease{ID: f.Lease, TTL: a.TTL, RequestedTTL: a.TTL, Sent: a.Sent, Term: a.Term}
	sm.Leadership = election.LeaderLease{Revision: f.Revision, Lease: f.Lease, Sent: a.Sent, TTL: a.TTL}
	sm.Armed = 0
	if f.Armed {
		sm.Armed = f.Arm
	}
}
