package election

import (
	"slices"
	"time"
)

// A leader that cannot reach the store extends its leader lease in rounds. In each, it requests a promise not to race
// from every other member of the failsafe set, which are the only ones that may acquire the leader key. A round counts
// only if it covers every set that a candidate may have read (docs/development/proofs.md, hazard 15):
//
//  1. The set in the store, as this leader has seen it in its own epoch. No other member changes it during that time.
//  2. Each set that this leader has sent to replace that one. Such a write is unsettled, because it may take effect at
//     any moment, until the snapshot shows another set or the write has certainly failed.
//
// A write does not begin during a round. A round that begins during a write checks the sets again when it ends (see
// RoundInvalid).

// firstRoundDelay returns the time from the last proof of ownership to the first round. It gives the next renewal,
// which is due after a third of the TTL, another twelfth to complete.
func firstRoundDelay(ttl time.Duration) time.Duration { return ttl * 5 / 12 }

// roundInterval returns the time from the start of a successful round to the next one.
func roundInterval(ttl time.Duration) time.Duration { return ttl / 3 }

// roundPause returns the minimum time from the end of any round to the next one.
func roundPause(ttl time.Duration) time.Duration { return ttl / 12 }

// roundPollInterval returns how often a leader decides again while a round is overdue, for example during another one.
func roundPollInterval(ttl time.Duration) time.Duration { return roundPause(ttl) / 2 }

// RoundTimeout returns the timeout of one round. It leaves the fencer time to acknowledge the deadline.
func RoundTimeout(ttl time.Duration) time.Duration {
	const shortest, longest = 300 * time.Millisecond, 2 * time.Second
	return max(shortest, min(roundInterval(ttl)/2, longest))
}

// FailsafeRound is what a decision needs to know about a leader's rounds.
type FailsafeRound struct {
	// Members is the failsafe set in the store, at revision FailsafeRev. It is empty until the snapshot shows this
	// leader's epoch.
	Members     []FailsafeMember
	FailsafeRev int64
	// Unsettled lists the members of the sets whose writes are unsettled.
	Unsettled []FailsafeMember
	// UnsettledEmpty is true if one of those sets is empty, as when failsafe mode is being turned off. An empty set
	// lets any member acquire the leader key, so promises cannot extend the leader lease.
	UnsettledEmpty bool
	// InFlight is true while a round runs.
	InFlight bool
	// DoneAt is when the last round ended. Refused is the reason why it did not extend the leader lease, or empty if
	// it did.
	DoneAt  Instant
	Refused string
	// FencerUnconfirmed is true if all members promised but the fencer did not acknowledge the resulting deadline. It
	// may apply the deadline at any time, so the leader lease is treated as relying on those promises.
	FencerUnconfirmed bool
}

// FailsafeRounds tracks a leader's failsafe rounds and its writes of the failsafe set.
type FailsafeRounds struct {
	// Last is incomplete, and may describe writes that have since settled. Decisions use Snapshot.
	Last FailsafeRound
	// unconfirmedAt is the start of the last round whose deadline the fencer did not acknowledge.
	unconfirmedAt Instant
	// sent is the condition of the writes in Last.Unsettled, or zero if none can take effect.
	sent failsafeWrite
}

// failsafeWrite is the condition of a write of the failsafe set. The write can take effect only while the leader key
// and the set still have these revisions.
type failsafeWrite struct {
	leaderRevision, setRevision int64
}

// Snapshot returns the state of the rounds for a decision under the given leader lease.
func (f *FailsafeRounds) Snapshot(leadership LeaderLease, c *Cluster) FailsafeRound {
	r := FailsafeRound{InFlight: f.Last.InFlight, DoneAt: f.Last.DoneAt, Refused: f.Last.Refused}
	if !leadership.Held() {
		return r
	}
	// A later proof of ownership supersedes the deadline of that round.
	r.FencerUnconfirmed = f.unconfirmedAt > leadership.Sent
	if c.Revision < leadership.Revision {
		return r // the previous leader may have changed the set after this snapshot
	}
	r.Members = c.Failsafe
	r.FailsafeRev = c.FailsafeRev
	if f.sent == (failsafeWrite{leadership.Revision, c.FailsafeRev}) {
		r.Unsettled = slices.Clone(f.Last.Unsettled)
		r.UnsettledEmpty = f.Last.UnsettledEmpty
	}
	return r
}

// BeginWrite records that a failsafe set, decided on v, is about to be sent. ok is false if a round has begun since v:
// the leader lease may then rely on promises that the members of the new set have not given. first is true if no
// earlier write with the same condition can still take effect.
func (f *FailsafeRounds) BeginWrite(v *View, members []FailsafeMember) (first, ok bool) {
	if f.Last.InFlight || f.Last.DoneAt != v.Failsafe.DoneAt {
		return false, false
	}
	write := failsafeWrite{v.LeaderLease.Revision, v.Store.Cluster.FailsafeRev}
	first = f.sent != write
	if first {
		f.sent = write
		f.Last.Unsettled = nil
		f.Last.UnsettledEmpty = false
	}
	f.Last.Unsettled = append(f.Last.Unsettled, members...)
	if len(members) == 0 {
		f.Last.UnsettledEmpty = true
	}
	return first, true
}

// CancelWrite undoes a BeginWrite that was the first, after its request has certainly failed.
func (f *FailsafeRounds) CancelWrite() { f.sent = failsafeWrite{} }

// BeginRound records the start of a round.
func (f *FailsafeRounds) BeginRound() { f.Last.InFlight = true }

// RecordUnconfirmed records that all members promised in the round with the given start time, but the fencer did not
// acknowledge the deadline.
func (f *FailsafeRounds) RecordUnconfirmed(started Instant) { f.unconfirmedAt = started }

// EndRound records the result of the round. refused is empty if the round extends the leader lease.
func (f *FailsafeRounds) EndRound(refused string, now Instant) {
	f.Last.InFlight = false
	f.Last.DoneAt = now
	f.Last.Refused = refused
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
	l := &v.LeaderLease
	due := l.Sent + firstRoundDelay(l.TTL) + time.Millisecond // failsafeDue requires more than the delay
	due = max(due, v.Failsafe.DoneAt+roundPause(l.TTL))
	if l.Promised > l.Sent {
		due = max(due, l.Promised+roundInterval(l.TTL))
	}
	return due
}
