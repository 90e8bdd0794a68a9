package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

const (
	// zoneYieldTimeout is how long after the deletion of the leader key a member yields to an equal candidate because
	// of its zone. It bounds the cost of a candidate that responds as eligible but does not acquire the key.
	zoneYieldTimeout = 500 * time.Millisecond
	// maxSourceBacklog is the most WAL, in bytes, that an untagged clone source may have left to replay. A clone starts
	// at its source's replay position, for which the leader may no longer have the WAL.
	maxSourceBacklog = 64 << 20
)

// sameZone reports whether both zones are known and equal.
func sameZone(a, b string) bool { return a != "" && a == b }

// inLeaderZone reports whether the named member is in the zone of the last leader. It uses only published state, also
// for this member, so that all members compute the same order.
func (v *View) inLeaderZone(name string) bool {
	m := v.Store.Cluster.member(name)
	return m != nil && sameZone(m.Tags.Zone, v.Store.Cluster.LeaderEpoch.Zone)
}

// yieldsToZone reports whether this member yields the vacant key to p, an eligible member with the same WAL, because
// only p is in the last leader's zone.
func (v *View) yieldsToZone(p Probe) bool {
	// The epoch does not describe a Patroni leader.
	if v.Now-v.Store.Vacancy.Since >= zoneYieldTimeout || patroniLedLast(&v.Store) || v.ignoresRankOf(p.Name) {
		return false
	}
	outranked := v.outranks(v.Self.Name, v.Self.Tags.FailoverPriority, p.Name, p.Priority)
	return !outranked && v.inLeaderZone(p.Name) && !v.inLeaderZone(v.Self.Name)
}

// sourceInZone returns a clone source in this member's zone, or nil. It prefers a standby tagged clonefrom, then this
// member's upstream, then the leader, and then any other healthy standby.
func (v *View) sourceInZone() *Member {
	local := func(m *Member) bool { return m != nil && sameZone(m.Tags.Zone, v.Self.Tags.Zone) }
	if m := v.standbySource(func(m *Member) bool { return local(m) && m.Tags.CloneFrom }); m != nil {
		return m
	}
	if m := v.upstreamSource(); local(m) {
		return m
	}
	if m, ok := v.leaderSource(); ok && local(m) {
		return m
	}
	return v.standbySource(func(m *Member) bool {
		// A delayed standby is usually tagged nofailover.
		healthy := !m.Tags.NoFailover && m.Degraded == "" && pgstate.Behind(m.ReceiveLSN, m.ReplayLSN) <= maxSourceBacklog
		return local(m) && healthy
	})
}
