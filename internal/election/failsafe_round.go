package election

import (
	"slices"
	"time"
)

// FailsafeRound is a round of promise requests by a leader that cannot reach the store.
type FailsafeRound struct {
	// Members are the members to contact: those in the failsafe key at FailsafeRev, which this leader wrote or
	// confirmed in the current epoch. InFlight is true while a round runs.
	Members     []FailsafeMember
	FailsafeRev int64
	InFlight    bool
	// Unsettled lists the members of failsafe sets whose write has an unknown outcome. They must be contacted too,
	// because a candidate may have read such a set.
	Unsettled []FailsafeMember
	// Opening is true if one of those sets omits this leader. Such a set excludes no candidate, so promises cannot
	// extend the lease.
	Opening bool
	// DoneAt is when the last round ended. Refused describes the first member that did not promise; it is empty if all
	// promised and LeaderLease.Promised advanced.
	DoneAt  Instant
	Refused string
	// FencerUnconfirmed is true if all members promised but the fencer did not acknowledge the resulting deadline. It
	// may apply the deadline at any time, so the leader lease is treated as relying on those promises.
	FencerUnconfirmed bool
}

// FailsafeRounds tracks a leader's failsafe rounds and its writes of the failsafe set. Last is incomplete; use Snapshot
// to obtain the round for a decision.
type FailsafeRounds struct {
	Last FailsafeRound
	// unconfirmedAt is the start of the last round whose deadline the fencer did not acknowledge.
	unconfirmedAt Instant
	// written is true while a write of the failsafe set is unsettled. The write compared set revision over, under
	// leader key revision own. Its members are contacted too until the snapshot shows another set.
	written   bool
	over, own int64
}

// Snapshot returns the last round for use in a decision. The set is known only if this leader wrote or observed it in
// its own epoch, during which no other member changes it.
func (f *FailsafeRounds) Snapshot(own LeaderLease, c *Cluster) FailsafeRound {
	r := FailsafeRound{
		InFlight: f.Last.InFlight, DoneAt: f.Last.DoneAt, Refused: f.Last.Refused,
		FencerUnconfirmed: own.Held() && f.unconfirmedAt > own.Sent,
	}
	if !own.Held() || c.Revision < own.Revision {
		return r
	}
	if f.written && f.own == own.Revision && f.over == c.FailsafeRev {
		r.Unsettled, r.Opening = slices.Clone(f.Last.Unsettled), f.Last.Opening
	}
	r.Members, r.FailsafeRev = c.Failsafe, c.FailsafeRev
	return r
}

// Write notes that a failsafe set, decided on v, is about to be sent; from then on a candidate may have read it. ok is
// false if promises have been requested since v was built, so either a round sees the write when it ends or the write
// sees the round here. first is true if no other write with the same comparison can still arrive.
func (f *FailsafeRounds) Write(v *View, members []FailsafeMember) (first, ok bool) {
	if f.Last.InFlight || f.Last.DoneAt != v.Failsafe.DoneAt {
		return false, false
	}
	own, over := v.LeaderLease.Revision, v.Store.Cluster.FailsafeRev
	first = !f.written || f.own != own || f.over != over
	if first {
		f.Last.Unsettled, f.Last.Opening = nil, false
	}
	f.Last.Opening = f.Last.Opening || len(members) == 0
	f.written = true
	f.own = own
	f.over = over
	f.Last.Unsettled = append(f.Last.Unsettled, members...)
	return first, true
}

// Unwritten notes that the first write definitely failed.
func (f *FailsafeRounds) Unwritten() { f.written = false }

// Begin notes the start of a round.
func (f *FailsafeRounds) Begin() { f.Last.InFlight = true }

// Unconfirmed notes that all members promised in the round with the given start time, but the fencer did not
// acknowledge the deadline.
func (f *FailsafeRounds) Unconfirmed(started Instant) { f.unconfirmedAt = started }

// End records the result of the round. refused is empty if the round extends the leader lease.
func (f *FailsafeRounds) End(refused string, now Instant) {
	f.Last.InFlight = false
	f.Last.DoneAt = now
	f.Last.Refused = refused
}

// RoundTimeout returns the timeout of one round. Rounds repeat every third of the TTL, and must leave time for the
// fencer to acknowledge the deadline.
func RoundTimeout(ttl time.Duration) time.Duration {
	return max(min(ttl/6, 2*time.Second), 300*time.Millisecond)
}

// PromisedUntil returns the time until which a member must not acquire the key on lease expiry. given is the end of the
// last promise in the fencer's record. lostAt is when that record was lost, if it was; any promise that it may have
// contained is waited out. That wait is unnecessary without a failsafe set, because no promise can have been requested,
// and while there is a leader, because there is no race and a planned change need not wait.
func PromisedUntil(c *Cluster, ttl time.Duration, given, lostAt Instant) Instant {
	if lostAt == 0 || c.FailsafeRev == 0 || c.Leader.Present {
		return given
	}
	return max(given, lostAt+LongestPromise(*c, ttl))
}

// promisesDue returns when the next failsafe round is due, unless the store responds first.
func (v *View) promisesDue() Instant {
	own := &v.LeaderLease
	due := max(own.Sent+own.TTL*5/12+time.Millisecond, v.Failsafe.DoneAt+own.TTL/12)
	if own.Promised > own.Sent {
		due = max(due, own.Promised+own.TTL/3)
	}
	return due
}
