package election

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
// (docs/development/proofs.md, hazard 5).
func VacancyWait(ttl, margin time.Duration) time.Duration { return ttl + max(margin, MarginFloor(ttl)) }

// Leadership is determined by the revision of the leader key that this agent wrote and by the time left on its lease.

// shortRetry is the decision interval while waiting for an imminent fact, such as a new lease for a deleted key.
const shortRetry = 50 * time.Millisecond

// leads reports whether this member is the leader: it holds the key at its own revision, no newer observation
// contradicts that, and the lease has not entered its margin.
func (v *View) leads() bool {
	return v.LeaderLease.Held() && !v.keyTaken() && v.Now < v.LeaderLease.DemoteAt(v.Policy.Margin)
}

// leadsRunning reports whether this member leads and its server is a running primary.
func (v *View) leadsRunning() bool { return v.primary() && v.leads() }

// leadsStandbyCluster reports whether this member leads a standby cluster.
func (v *View) leadsStandbyCluster() bool { return v.Policy.StandbyCluster && v.leads() }

// followsRemote reports whether this member leads a standby cluster and its server is a running standby.
func (v *View) followsRemote() bool { return v.standby() && v.leadsStandbyCluster() }

// leadsReady reports whether this member leads and its server is running in the role that the cluster requires.
func (v *View) leadsReady() bool { return v.leadsRunning() || v.followsRemote() }

// toBePromoted reports whether this member leads and its server still has to be promoted.
func (v *View) toBePromoted() bool { return v.leads() && v.standby() && !v.Policy.StandbyCluster }

// otherLeads reports whether another member, or an earlier incarnation of this one, holds the leader key.
func (v *View) otherLeads() bool { return v.Store.Cluster.Leader.Present && !v.LeaderLease.Held() }

// noLeader reports whether the leader key is absent. Its last holder may still be writing.
func (v *View) noLeader() bool { return !v.Store.Cluster.Leader.Present }

// snapshotOld reports whether the snapshot predates this member's leader lease, and therefore shows the previous
// leader's quorum configuration.
func (v *View) snapshotOld() bool {
	return v.LeaderLease.Held() && v.Store.Cluster.Revision < v.LeaderLease.Revision
}

// keyMoved reports whether a snapshot newer than the leader lease shows the key at another revision.
func (v *View) keyMoved() bool {
	c := &v.Store.Cluster
	newer := c.Revision > v.LeaderLease.Revision ||
		v.LeaderLease.Revision == v.Store.Rollback.LeaderEpoch.ModRevision // or the store has lost the lease's epoch in a rollback
	otherKey := c.Leader.Present && c.Leader.ModRevision != v.LeaderLease.Revision
	return v.LeaderLease.Held() && newer && otherKey
}

// keyReattached reports whether the key has the revision of the leader lease, but is attached to another lease. That is
// possible only after a rollback, when revisions repeat.
func (v *View) keyReattached() bool {
	l := &v.Store.Cluster.Leader
	return l.ModRevision == v.LeaderLease.Revision && l.Lease != v.LeaderLease.Lease
}

// keyOnOwnLease reports whether the leader key is attached to this agent's lease. Only this agent or a leader that
// hands the key over attaches it there.
func (v *View) keyOnOwnLease() bool {
	l := v.Store.Cluster.Leader
	onOwnLease := v.Lease != 0 && l.Lease == v.Lease
	return l.Present && onOwnLease && l.Name == v.Self.Name
}

// keyTaken reports whether another member has taken the key. The watch may show this agent's own write, such as the
// recreation of a deleted key, before the response arrives; that is no reason to demote.
func (v *View) keyTaken() bool {
	return v.keyMoved() && !v.keyOnOwnLease() ||
		v.LeaderLease.Held() && v.otherLeaderEpoch() && !v.Store.Cluster.Leader.Present
}

// otherLeaderEpoch reports whether another member started an epoch after this member won its leader lease. If the key
// is absent now, it was that member's key that was deleted.
func (v *View) otherLeaderEpoch() bool {
	r := v.Store.Cluster.LeaderEpoch
	return r.ModRevision > v.LeaderLease.Revision && r.Holder != v.Self.Name
}

// keyVanished reports whether a snapshot newer than the leader lease shows no leader key.
func (v *View) keyVanished() bool {
	c := &v.Store.Cluster
	deleted := c.Revision > v.LeaderLease.Revision && !c.Leader.Present
	return v.LeaderLease.Held() && deleted && !v.otherLeaderEpoch()
}

// recreateKey returns the plan for a vanished key. The watch may show this member's release before the response does.
func recreateKey(v *View) Plan {
	switch r := v.Store.Cluster.Release; {
	case r.LeaderRevision == v.LeaderLease.Revision && r.ModRevision > r.LeaderRevision:
		return do("this member has released the leader key").wake(shortRetry)
	case v.Lease == 0:
		return problem("the leader key and its lease were deleted from the consensus store", "a new lease").wake(shortRetry)
	}
	return problem("the leader key was deleted from the consensus store while its lease was valid; recreating it", "",
		AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)})
}

// unleasedKey reports whether the leader key has no lease. Agents never write such a key.
func (v *View) unleasedKey() bool {
	l := &v.Store.Cluster.Leader
	return l.Present && l.Lease == 0
}

// adoptKey returns the plan for a leader key that is attached to this member's lease. A handover writes the release
// record in the same transaction as the key.
func adoptKey(v *View) Plan {
	c := &v.Store.Cluster
	reason := "the leader key is attached to this member's lease; verifying ownership with the consensus store"
	if c.Release.ModRevision == c.Leader.ModRevision && c.Release.Name != v.Self.Name &&
		v.Fencer.Revision != c.Leader.ModRevision {
		reason = c.Release.Name + " handed the leader key over to this member"
	}
	return do(reason, AdoptHandOver{Revision: c.Leader.ModRevision})
}

// waitForOwnName returns the plan for a leader key that has this member's name, but is not backed by a leader lease.
func waitForOwnName(v *View) Plan {
	reason := "the leader key contains this member's name but was not written by this agent"
	if v.Fencer.Revision == v.Store.Cluster.Leader.ModRevision {
		reason = "this member's leader lease has ended, but the last known state of the consensus store still has its leader key"
	}
	return problem(reason, "release or expiry of the leader key, or a quorum failover", startForReads(v)...)
}

// A quorum failover does not wait for the lease to expire. In the synchronous modes a leader therefore reports itself
// as primary only for a short window after a confirmation, which is a time at which it provably had no successor. The
// successor waits for that window to pass (docs/development/proofs.md, hazard 12).

// Reached returns the last time at which so many voters had not voted that the remaining ones could not form a quorum,
// or zero if there is no such time. heartbeats has that time for each voter, by lower-case member name.
func (s VoterSet) Reached(heartbeats map[string]Instant) Instant {
	var space [8]Instant
	at := space[:0]
	for _, v := range s.Voters {
		if t, ok := heartbeats[strings.ToLower(v.Name)]; ok {
			at = append(at, t)
		}
	}
	need := max(1, len(s.Voters)+1-s.Quorum)
	if len(at) < need {
		return 0
	}
	slices.Sort(at)
	return at[len(at)-need]
}

// serveWindow returns how long a confirmation is valid. It allows a heartbeat to be late by one interval.
func serveWindow(timeout time.Duration) time.Duration { return 2 * HeartbeatInterval(timeout) }

// ServeUntil returns the time until which a leader may report itself as primary, given its last proof of ownership, the
// result of Reached and the failover timeout.
func ServeUntil(own LeaderLease, reached Instant, timeout time.Duration) Instant {
	return max(own.Sent, reached) + serveWindow(timeout)
}

// ServeFrom returns the time from which a member that has just won a quorum failover may report itself as primary. As
// in MarginFloor, one eighth is added for clock drift.
func ServeFrom(now Instant, timeout time.Duration) Instant {
	window := serveWindow(timeout)
	return now + window + window/8
}

// A leader key can outlive its holder's leader lease by a whole TTL, because the store restarts all leases after an
// outage. This section decides when that need not be waited for (docs/development/proofs.md, hazard 28).

// ReasonAbandoned is the reason in the release record of an abandoned key. Unlike a leader that releases its key for
// any other reason, its holder is still a candidate.
const ReasonAbandoned = "leader lease had ended"

// DisownsKey reports whether the leader key names this member, although this agent cannot lead with it and the server
// is not a primary. The key may belong to another host, so this justifies a quorum failover and nothing else.
func (v *View) DisownsKey() bool {
	l := &v.Store.Cluster.Leader
	named := v.Store.Seen && v.otherLeads() && l.Name == v.Self.Name
	return named && l.Lease != v.Lease && !v.outdated() && (v.down() || v.knownStandby())
}

// keyHeldHere reports whether the leader key is proven to have been this server's. The fencer's token does not survive
// a reboot or a copy. The record of a stopped agent does, but is true wherever it is read.
func (v *View) keyHeldHere() bool {
	l := v.Store.Cluster.Leader
	inToken := v.Fencer.Lease == l.Lease && v.Fencer.Revision == l.ModRevision
	return l.Lease != 0 && (inToken || v.Store.KeyAtStop == l)
}

// disarmed reports whether the fencer is known to allow no writable server.
func (v *View) disarmed() bool { return v.Fencer.Alive && !v.Fencer.Armed && !v.Policy.Pause }

// mayReleaseAbandoned reports whether this member releases a key for which it has no leader lease. It waits until it
// can report its WAL position, because it may have commits that the other candidates lack.
func (v *View) mayReleaseAbandoned() bool {
	ready := v.standby() && !v.Fencer.Promoted && v.Local.LSN != 0 && v.Lease != 0
	return ready && v.DisownsKey() && v.keyHeldHere() && v.disarmed()
}

// KeyAtStop returns the leader key that an exiting agent could not release although its server is down, if there is
// one. The agent persists it for its successor, which sets Store.KeyAtStop.
func KeyAtStop(v *View) (Leader, bool) {
	stopped := v.Stopping && v.down() && v.Job.Kind == JobNone
	return v.Store.Cluster.Leader, stopped && v.otherLeads() && v.keyHeldHere() && v.disarmed()
}

// abandonedViolation checks that no server can write under a key that is released without a leader lease.
func abandonedViolation(v *View, a ReleaseAbandonedKey) string {
	f := &v.Fencer
	inRecovery := v.Local.Server == ServerRunning && v.Local.Role == pgstate.RoleStandby && !f.Promoted
	inToken := f.Lease == a.Key.Lease && f.Revision == a.Key.ModRevision
	switch {
	case a.Key.Lease == 0 || !inToken && v.Store.KeyAtStop != a.Key:
		return "refusing to release the leader key: another host may hold it"
	case v.LeaderLease.Revision != 0 || v.Lease == a.Key.Lease:
		return "refusing to release the leader key: this agent may still lead with it"
	case !f.Alive || f.Armed || v.Policy.Pause || !inRecovery:
		return "refusing to release the leader key: the server may be or become writable"
	case v.outdated():
		return "refusing to release the leader key: the consensus store was rolled back"
	}
	return ""
}
