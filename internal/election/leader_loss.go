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
// quorum of one, which a second member must confirm (docs/development/proofs.md, hazard 19).
func (e *QuorumConfig) involves(name string) bool {
	return e != nil && slices.ContainsFunc(e.Sets, func(s VoterSet) bool {
		return s.Quorum == 1 && len(s.Voters) > 0 ||
			slices.ContainsFunc(s.Voters, func(v pgstate.Voter) bool { return strings.EqualFold(v.Name, name) })
	})
}

// This section handles a primary whose agent responds, but whose server the standbys cannot use, as behind a firewall
// or on a path that drops large packets. The leader may be unable to detect that, or to reach the store. The voters
// therefore replace it as they would an unresponsive one (docs/development/proofs.md, hazard 19).

// NetworkCheckInterval is the duration of one check of the network path to the leader's server.
const NetworkCheckInterval = 3 * time.Second

// Unreachable is a series of failed checks of the network path to the leader's server. The zero value means that the
// last check passed. Checks are counted instead of timed, so that a pause of this host does not lengthen the series.
type Unreachable struct {
	// Revision is the revision of the leader key, and Since the start of the first check.
	Revision int64
	Since    Instant
	// Failures counts the checks. Exclusive counts the latest of them in which the other voters' servers were reachable.
	Failures, Exclusive int
	// Cause is the error of the last check, and Refused is set if that was a refused connection. Both are for reports.
	Cause   string
	Refused bool
}

// With returns u with one more failed check, which began at the given time. exclusive is true if only the leader's
// server was unreachable.
func (u Unreachable) With(revision int64, began Instant, exclusive bool, cause string) Unreachable {
	if u.Revision != revision {
		u = Unreachable{Revision: revision, Since: began}
	}
	u.Failures++
	u.Exclusive++
	if !exclusive {
		u.Exclusive = 0
	}
	u.Cause = cause
	return u
}

// NetworkCheckTargets returns the leader if this member must check the path to its server, and otherwise nil. If that
// check fails, the others show whether a failover would help. A leader that reports a stall decides that itself.
func NetworkCheckTargets(v *View) (leader *Member, others []Member) {
	c := &v.Store.Cluster
	leader, _ = v.leaderMember()
	dependsOnLeader := v.LeaderHeartbeat.Revision != 0 || v.Local.Upstream == leader.Name
	if !v.runningFollower() || !v.leaderServes() || leader.Stalled || !dependsOnLeader {
		return nil, nil
	}
	for _, m := range c.Members {
		otherStandby := m.Name != v.Self.Name && m.Name != leader.Name && m.State == StateRunning
		if otherStandby && c.Sync.QuorumConfig.involves(m.Name) {
			others = append(others, m)
		}
	}
	return leader, others
}

// ReportsUnreachable reports whether this member reports that it cannot reach the leader's server. One failed check is
// not enough, and a leader that fails its heartbeats is reported as such.
func ReportsUnreachable(v *View) bool {
	u := &v.Unreachable
	return u.Revision == v.Store.Cluster.Leader.ModRevision && u.Failures > 1 && !v.heartbeatsLost()
}

// UnreachableTimedOut reports whether the leader's server, and no other, has been unreachable for the stall timeout,
// and a voter may replace it. A freeze without a successor would end replication that cannot be resumed.
//
// A leader from which this member still streams is not lost. If its clients have exhausted a limit on connections, they
// would do the same on its successor. The checks count meanwhile, so the end of the stream needs no further wait.
func UnreachableTimedOut(v *View) bool {
	u, c := &v.Unreachable, &v.Store.Cluster
	automatic := v.Policy.StallTimeout > 0 && !v.Policy.StandbyCluster && c.Sync.QuorumConfig != nil
	lasted := time.Duration(u.Exclusive) * NetworkCheckInterval
	if !automatic || u.Revision != c.Leader.ModRevision || lasted < v.stallTimeout() || v.streamsFromLeader() {
		return false
	}
	return slices.ContainsFunc(c.Members, func(m Member) bool {
		candidate := m.Name != c.Leader.Name && m.State == StateRunning && !m.Tags.NoFailover && !m.RefusesSessions
		return candidate && c.Sync.QuorumConfig.has(m.Name, m.DataID)
	})
}

// streamsFromLeader reports whether this member has a working replication connection to the leader's server.
func (v *View) streamsFromLeader() bool {
	l := &v.Local
	return l.Streaming && l.Upstream == v.Store.Cluster.Leader.Name && l.StreamSilence < v.Policy.StallTimeout
}

// maxBackoffFactor limits FailoverBackoff.Factor.
const maxBackoffFactor = 4

// FailoverBackoff counts a series of primaries that were replaced or restarted because of a timeout. If that keeps
// happening, the environment or the workload is the likely cause, and each further failover only ends more sessions.
//
// Each agent counts what it has observed. The members need not agree, because waiting longer is always safe.
type FailoverBackoff struct {
	Count int
	// At is the time of the last one. The series ends Policy.FailoverBackoff later.
	At Instant
}

// With returns b with one more failover or restart.
func (b FailoverBackoff) With(now Instant, p *Policy) FailoverBackoff {
	return FailoverBackoff{Count: b.recent(now, p) + 1, At: now}
}

func (b FailoverBackoff) recent(now Instant, p *Policy) int {
	if now-b.At >= p.FailoverBackoff {
		return 0
	}
	return b.Count
}

// Factor returns how many times as long as configured the timeouts for a silent and for a stalled primary are.
func (b FailoverBackoff) Factor(now Instant, p *Policy) int {
	return min(max(b.recent(now, p), 1), maxBackoffFactor)
}

// SilenceTimeout returns the timeout for LeaderHeartbeat.Lost.
func (b FailoverBackoff) SilenceTimeout(now Instant, p *Policy) time.Duration {
	return time.Duration(b.Factor(now, p)) * p.Sync.FailoverTimeout
}

func (v *View) stallTimeout() time.Duration {
	return time.Duration(v.Backoff.Factor(v.Now, &v.Policy)) * v.Policy.StallTimeout
}

// FailedOverByTimeout reports whether the next snapshot shows that the leader was replaced because it was silent or
// stalled. Requested changes, and crashes that the leader or the heartbeats have shown, do not count.
func (s *Store) FailedOverByTimeout(next *Cluster, heartbeat LeaderHeartbeat) bool {
	old, request := &s.Cluster.LeaderEpoch, &s.Cluster.Failover
	observed := s.LastLeader != "" && s.LastLeader == old.Holder
	replaced := next.LeaderEpoch.Epoch > old.Epoch && next.LeaderEpoch.Holder != old.Holder
	requested := !request.IsZero() && request.ScheduledAt.IsZero()
	switch {
	case !observed || !replaced || requested:
		return false
	case next.Release.LeaderRevision >= old.ModRevision:
		return next.Release.Stalled
	}
	return heartbeat.Refused == 0
}
