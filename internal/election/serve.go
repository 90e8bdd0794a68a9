package election

import (
	"slices"
	"strings"
	"time"
)

// A quorum failover does not wait for the lease to expire. In the synchronous modes a leader therefore reports itself
// as primary only for a short window after a confirmation, which is a time at which it provably had no successor. The
// successor waits for that window to pass (docs/concepts/safety.md, hazard 12).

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
