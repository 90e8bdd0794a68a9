package election

import "time"

// Lease arithmetic. All instants are read from the holder's CLOCK_BOOTTIME. Sent is taken just before sending the
// keep-alive for the leader key's lease, in the last round that also proved ownership of the key by its revision. The
// store keeps the key at least until Sent+TTL, within an error that the margin covers.
//
//	Sent                 DemoteAt            FenceAt             ExpiresAt
//	 ├─── renewals retried ──┼─ agent demotes ──┼─ fencer kills ──┼─ another may lead
//
// These deadlines do not depend on the kind of error that made a renewal fail.

// MarginFloor returns the smallest safe margin for a TTL: one eighth of it for clock drift (chrony may slew by 8%) plus
// 300 ms for the fencer to wake up and kill the server.
func MarginFloor(ttl time.Duration) time.Duration {
	return ttl/8 + 300*time.Millisecond
}

// LeaderLease is this agent's right to lead. The zero value means that it has none.
type LeaderLease struct {
	// Revision is the mod revision of the leader key that this agent wrote, or received in a transaction that
	// referenced its offer. A key that merely contains the member's name proves nothing.
	Revision int64
	Lease    LeaseID
	Sent     Instant
	TTL      time.Duration
	// Promised is the start of the last failsafe round in which every member promised not to compete for TTL from then
	// on. It extends the lease in the same way as Sent.
	Promised Instant
}

// since returns the time from which the leader lease is counted: the later of Sent and Promised.
func (o LeaderLease) since() Instant { return max(o.Sent, o.Promised) }

// Reattached returns the leader lease after the key has moved to another lease, requested at sent. Promises were given
// for the old TTL, so under a longer TTL they are backdated to end at the same time.
func (o LeaderLease) Reattached(revision int64, lease LeaseID, ttl time.Duration, sent Instant) LeaderLease {
	if o.Promised != 0 {
		o.Promised -= max(0, ttl-o.TTL)
	}
	o.Revision = revision
	o.Lease = lease
	o.TTL = ttl
	o.Sent = sent
	return o
}

// Held reports whether there is a leader lease. It does not check for expiry.
func (o LeaderLease) Held() bool { return o.Revision != 0 }

// DemoteAt returns the time at which the agent demotes the server.
func (o LeaderLease) DemoteAt(margin time.Duration) Instant {
	return o.since() + o.TTL - 2*o.safeMargin(margin)
}

// FenceAt returns the time at which the fencer kills the server.
func (o LeaderLease) FenceAt(margin time.Duration) Instant {
	return o.since() + o.TTL - o.safeMargin(margin)
}

// safeMargin returns margin, raised to the floor for the granted TTL. The granted TTL can exceed the configured one
// that the margin was chosen for: ttl may have just been lowered, or the store may enforce a minimum.
func (o LeaderLease) safeMargin(margin time.Duration) time.Duration {
	// A margin chosen for a longer TTL must not consume a shorter lease that is still in use.
	return max(min(margin, o.TTL/4), MarginFloor(o.TTL))
}

// ExpiresAt returns the earliest time at which the store may give the key to another member.
func (o LeaderLease) ExpiresAt() Instant { return o.Sent + o.TTL }

// RenewInterval returns the interval between proofs of ownership. It does not grow with a long TTL, so that an outage
// of the store begins with most of the lease left: at least 18.9 s until DemoteAt with the default of 30 s.
func RenewInterval(ttl time.Duration) time.Duration { return min(ttl/3, 3*time.Second) }

// VacancyWait returns how long a candidate waits before it acquires a leader key that disappeared without a release
// record or confirmation that its lease expired. Deleting the key does not end the holder's lease
// (docs/concepts/safety.md, hazard 5).
func VacancyWait(ttl, margin time.Duration) time.Duration { return ttl + max(margin, MarginFloor(ttl)) }
