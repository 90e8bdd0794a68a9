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

// Keeper tracks an agent's lease and the leader key that it holds. The zero value has neither.
type Keeper struct {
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

// Granted records a lease that the store granted while the keeper had none.
func (k *Keeper) Granted(l Lease) {
	if k.granted {
		k.ReplacedAt = l.Sent
	}
	k.Lease, k.granted = l, true
}

// Leader returns the leader lease, or the zero value while the keeper holds only the bootstrap claim.
func (k Keeper) Leader() election.LeaderLease {
	if k.Claim {
		return election.LeaderLease{}
	}
	return k.Leadership
}

// TTLOf returns the TTL of the given lease, or zero if it is not the current one.
func (k Keeper) TTLOf(id election.LeaseID) time.Duration {
	if k.Lease.ID != id {
		return 0
	}
	return k.Lease.TTL
}

// Expired records that the lease no longer exists in the store.
func (k *Keeper) Expired(id election.LeaseID) {
	if k.Lease.ID == id {
		k.Lease = Lease{}
	}
}

// Won records a leader key or bootstrap claim that this agent has just won.
func (k *Keeper) Won(own election.LeaderLease, claim bool) { k.Leadership, k.Claim = own, claim }

// ArmedFor records that the fencer is armed for the given leader key revision.
func (k *Keeper) ArmedFor(revision int64, armed uint64) {
	if k.Leadership.Revision == revision {
		k.Armed = armed
	}
}

// Disarmed records that the fencer is no longer armed under the given number.
func (k *Keeper) Disarmed(armed uint64) {
	if k.Armed == armed {
		k.Armed = 0
	}
}

// Prolong extends the leader lease by a new proof or new promises. The fencer must have acknowledged the deadline.
func (k *Keeper) Prolong(own election.LeaderLease) {
	if !k.Leadership.Held() || k.Leadership.Revision != own.Revision {
		return
	}
	k.Leadership.Sent, k.Leadership.TTL = max(k.Leadership.Sent, own.Sent), min(k.Leadership.TTL, own.TTL)
	k.Leadership.Promised = max(k.Leadership.Promised, own.Promised)
}

// Drop clears the leader lease and returns the arm number to disarm, or zero. handsOff leaves the fencer, and with it
// the server, of a paused cluster untouched.
func (k *Keeper) Drop(handsOff bool) (disarm uint64) {
	k.Leadership = election.LeaderLease{}
	k.Claim = false
	k.Releasing = 0
	if handsOff {
		return 0
	}
	disarm, k.Armed = k.Armed, 0
	return disarm
}

// Release records that a request may release the leader key at the given revision from now on.
func (k *Keeper) Release(revision int64) { k.Releasing, k.Released = revision, revision }

// NotSent reverts Release when the request was not executed and never will be.
func (k *Keeper) NotSent() { k.Releasing = 0 }

// Settled records the outcome of a release. revision is the key's current revision, or zero if it was released. In that
// case Release stays in effect until Drop or Lose.
func (k *Keeper) Settled(was, revision int64) {
	if revision == 0 {
		return
	}
	if k.Releasing = 0; k.Leadership.Revision == was {
		k.Leadership.Revision = revision
	}
}

// ReleasePending reports whether a request in flight may release the leader key at the given revision.
func (k Keeper) ReleasePending(revision int64) bool {
	return k.Releasing != 0 && k.Releasing == revision
}

// Keeps reports whether this member has a leader lease and is not releasing the key at the given revision.
func (k Keeper) Keeps(revision int64) bool { return k.Leadership.Held() && !k.ReleasePending(revision) }

// Lose records that the leader key of an earlier incarnation disappeared before it could be rewritten. Any key now
// attached to that lease does not belong to this agent.
func (k *Keeper) Lose(own election.LeaderLease) {
	k.Leadership, k.Releasing = election.LeaderLease{}, 0
	k.Expired(own.Lease)
}

// Exchange replaces the current lease with l. The key is about to move, so the shorter of the two TTLs applies. It
// returns the previous lease, which the caller restores if the key does not move.
func (k *Keeper) Exchange(l Lease) (before Lease) {
	before, k.Lease = k.Lease, l
	k.Leadership.TTL = min(k.Leadership.TTL, l.TTL)
	return before
}

// Moved records that the leader key is attached to the new lease.
func (k *Keeper) Moved(was, revision int64, l Lease) {
	if k.Leadership.Revision == was {
		k.Leadership = k.Leadership.Reattached(revision, l.ID, l.TTL, l.Sent)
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
func (k *Keeper) Resume(f election.Fencer, left bool, e Env) (until election.Instant) {
	if f.Armed {
		k.Armed = f.Arm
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
func (k *Keeper) Resumed(f election.Fencer, a Response) {
	k.Lease = Lease{ID: f.Lease, TTL: a.TTL, RequestedTTL: a.TTL, Sent: a.Sent, Term: a.Term}
	k.Leadership = election.LeaderLease{Revision: f.Revision, Lease: f.Lease, Sent: a.Sent, TTL: a.TTL}
	if k.Armed = 0; f.Armed {
		k.Armed = f.Arm
	}
}
