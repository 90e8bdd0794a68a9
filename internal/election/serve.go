package election

import (
	"slices"
	"strings"
	"time"
)

// A quorum failover does not wait for the lease to expire. In the synchronous modes a leader may therefore report
// itself as primary only shortly after contact with its voters or the store, and its successor only after that period
// (docs/concepts/safety.md, hazard 12). The fractions of the failover timeout in this file depend on each other: with
// each clock off by up to 6%, ServeUntil of the old leader precedes ServeFrom of the new one.

// Reached returns the last time at which so many voters had received a heartbeat response that the remaining ones
// cannot form a quorum, or zero if there is no such time. heartbeats is keyed by lower-case member name.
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

// ServeUntil returns the time until which the voters allow a leader to report itself as primary. A successor does so
// no earlier than 7/8 of the failover timeout after the last heartbeat response; an eighth of the timeout is reserved for
// clock drift. A proof of ownership is valid for slightly less than half of the timeout.
func ServeUntil(own LeaderLease, reached Instant, timeout time.Duration) Instant {
	return max(own.Sent+timeout*7/16, reached+timeout*3/4)
}

// ProveAt returns the time at which a leader proves ownership early, unless enough heartbeats arrive first. A voter
// sends a heartbeat every quarter of the failover timeout and reports the result of the previous one. Just before the
// next heartbeat, the last known response is thus half a timeout old even in a healthy cluster, so ProveAt is slightly
// later than that.
//
// Safety does not depend on it: the health check fails at ServeUntil with or without a proof, and the leader lease has
// its own deadlines. ProveAt only determines how long a proof may take before a leader with unresponsive voters fails
// its health check, namely 3/16 of the timeout.
func ProveAt(reached Instant, timeout time.Duration) Instant { return reached + timeout*9/16 }

// ServeFrom returns the time from which the winner of a quorum failover may report itself as primary. If the key was
// vacant, the voters did not wait for the failover timeout, so the old leader may have responded just before.
func ServeFrom(now Instant, timeout time.Duration, vacant bool) Instant {
	if vacant {
		return now + timeout*7/8
	}
	return now + timeout/2
}

// refusedTimeout returns how long after its last heartbeat response a voter may vote against a leader that refuses
// connections. A firewall can refuse them for a leader that is alive, so this time and the delay of ServeFrom must add
// up to the delay for a vacant key.
func refusedTimeout(timeout time.Duration) time.Duration { return timeout * 3 / 8 }
