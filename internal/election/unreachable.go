package election

import (
	"slices"
	"time"
)

// This file handles a primary whose agent responds, but whose server the standbys cannot use, as behind a firewall or on
// a path that drops large packets. The leader may be unable to detect that, or to reach the store. The voters therefore
// replace it as they would an unresponsive one (docs/concepts/safety.md, hazard 19).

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
	// Cause is the error of the last check.
	Cause string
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
func UnreachableTimedOut(v *View) bool {
	u, c := &v.Unreachable, &v.Store.Cluster
	automatic := v.Policy.StallTimeout > 0 && !v.Policy.StandbyCluster && c.Sync.QuorumConfig != nil
	lasted := time.Duration(u.Exclusive) * NetworkCheckInterval
	if !automatic || u.Revision != c.Leader.ModRevision || lasted < v.stallTimeout() {
		return false
	}
	return slices.ContainsFunc(c.Members, func(m Member) bool {
		candidate := m.Name != c.Leader.Name && m.State == StateRunning && !m.Tags.NoFailover && !m.RefusesSessions
		return candidate && c.Sync.QuorumConfig.has(m.Name, m.DataID)
	})
}
