package election

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// LeaderHeartbeat is the state of this member's heartbeats to the leader. It is maintained only in the synchronous
// modes.
type LeaderHeartbeat struct {
	// Revision is the revision of the leader key whose holder is monitored.
	Revision int64
	// LastResponseAt is when the last response of the leader's agent or server arrived. Before the first response it is
	// the start of monitoring.
	LastResponseAt Instant
	// Echo is the timestamp in the last response of the leader's agent, on the leader's clock, or zero.
	Echo Instant
	// Missed counts the consecutive heartbeats that failed while this member could reach the store.
	Missed int
	// Refused counts the consecutive heartbeats that were refused.
	Refused int
}

// HeartbeatInterval returns the time between two heartbeats of a voter. It must exceed the round-trip time.
func HeartbeatInterval(failoverTimeout time.Duration) time.Duration {
	return max(failoverTimeout/12, 175*time.Millisecond)
}

// HeartbeatResult is the outcome of one heartbeat.
type HeartbeatResult uint8

// Outcomes of a heartbeat.
const (
	HeartbeatMissed  HeartbeatResult = iota // neither the agent nor the server responded in time
	HeartbeatRefused                        // both refused the connection, or the agent reported that it does not lead
	HeartbeatServer                         // only the server responded
	HeartbeatAgent                          // the agent responded
)

// lostAfter is the number of consecutive refusals after which the leader is lost.
const lostAfter = 3

// Lost reports whether this member may vote against the leader. Safety does not depend on the result.
//
// Refusals are evidence of a crash and need no wait. Silence must last for the timeout, and for half of that time this
// member must have been running and connected to the store. A member that was paused or cut off itself thus gives the
// leader time to respond when the disturbance ends.
func (c LeaderHeartbeat) Lost(now Instant, timeout time.Duration) bool {
	observed := time.Duration(c.Missed) * HeartbeatInterval(timeout)
	silent := now-c.LastResponseAt >= timeout && observed >= timeout/2
	return c.Revision != 0 && (c.Refused >= lostAfter || silent)
}

// Track resets the state when the monitored leader key changes. A zero revision stops monitoring.
func (c *LeaderHeartbeat) Track(revision int64, now Instant) {
	if c.Revision == revision {
		return
	}
	*c = LeaderHeartbeat{}
	if revision != 0 {
		*c = LeaderHeartbeat{Revision: revision, LastResponseAt: now}
	}
}

// RecordResponse records a response, however late, that has just arrived.
func (c *LeaderHeartbeat) RecordResponse(now Instant) {
	c.LastResponseAt = now
	c.Missed, c.Refused = 0, 0
}

// RecordMiss records a heartbeat that neither the agent nor the server responded to in time. A leader that is lost by
// refusals stays lost: a container that is removed first refuses connections, and then loses its address.
func (c *LeaderHeartbeat) RecordMiss(storeReachable bool) {
	if storeReachable {
		c.Missed++
	} else {
		c.Missed = 0
	}
	if c.Refused < lostAfter {
		c.Refused = 0
	}
}

// RecordRefusal records a heartbeat with the outcome HeartbeatRefused.
func (c *LeaderHeartbeat) RecordRefusal() { c.Refused++ }

// HeartbeatTarget returns the revision of the leader key whose holder this member monitors: the current key or, during
// a vacancy, the deleted key that it monitored last. It returns zero if a quorum failover is impossible (votes is false
// or replication is asynchronous) or does not involve this member.
func HeartbeatTarget(self string, votes bool, s *Store, last int64) int64 {
	c := &s.Cluster
	switch {
	case !s.Seen || !votes || !c.Sync.Active() || !c.Sync.QuorumConfig.involves(self) ||
		c.Leader.Present && c.Leader.Name == self:
		return 0
	case c.Leader.Present:
		return c.Leader.ModRevision
	case last == s.Vacancy.Revision || last == c.LeaderEpoch.ModRevision:
		return last
	}
	return 0
}

// involves reports whether a failover may depend on the named member's heartbeats: it is a voter, or some set has a
// quorum of one, which a second member must confirm (docs/concepts/safety.md, hazard 19).
func (e *QuorumConfig) involves(name string) bool {
	return e != nil && slices.ContainsFunc(e.Sets, func(s VoterSet) bool {
		return s.Quorum == 1 && len(s.Voters) > 0 ||
			slices.ContainsFunc(s.Voters, func(v pgstate.Voter) bool { return strings.EqualFold(v.Name, name) })
	})
}
