package election

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides whether a standby follows the member in its replicatefrom tag. It does so only while the leader's
// WAL arrives that way, and follows the leader otherwise.

const (
	// cascadeGrace is how long a cascading standby keeps an upstream that delivers no WAL. It covers the time that the
	// upstream needs to follow a new leader.
	cascadeGrace = 10 * time.Second
	// cascadeRetry is the delay before a standby returns to an upstream from which it could not stream.
	cascadeRetry = 30 * time.Second
)

// MemberSince records since when a condition has applied to a member.
type MemberSince struct {
	Name  string
	Since Instant
}

// cascadeSource returns the replicatefrom member if this standby should stream from it. Otherwise it returns the
// reason why not, which is empty if the tag is unset or names the leader.
func (v *View) cascadeSource() (m *Member, why string) {
	c, from := &v.Store.Cluster, v.Self.Tags.ReplicateFrom
	if from == "" || from == v.Self.Name || from == c.Leader.Name {
		return nil, ""
	}
	m = c.member(from)
	following, failed := v.Local.Upstream == from, v.Local.FailedUpstream
	switch cycle := v.cycleToBreak(); {
	case m == nil:
		return nil, "no such member is registered"
	case cycle != "":
		return nil, "the tags form a cycle that does not include the leader: " + cycle
	case m.State != StateRunning || m.ConnURL == "":
		return nil, from + " is not running"
	case m.Timeline != 0 && m.Timeline < v.Local.Timeline || v.uncompared(m):
		return nil, from + " does not follow the current leader yet"
	case named(v):
		return nil, "a switchover candidate must stream from the leader"
	case !c.receivesWAL(m) && (!following || v.starvedFor(from) > cascadeGrace):
		return nil, from + " receives no WAL from the leader"
	case failed.Name == from && v.Now-failed.Since < cascadeRetry:
		return nil, "this standby could not stream from " + from
	case !following && v.Local.Streaming && v.aheadOf(m):
		return nil, from + " has not caught up with this standby yet"
	}
	return m, ""
}

// ReplicateFromIgnored returns the reason why this standby streams from the leader despite its replicatefrom tag, or ""
// if it does not.
func ReplicateFromIgnored(v *View) string {
	if !v.runningFollower() || v.Self.Tags.NoStream || v.Local.Upstream != v.Store.Cluster.Leader.Name {
		return ""
	}
	_, why := v.cascadeSource()
	return why
}

// cycleToBreak describes the cycle of replicatefrom tags that this member must break by following the leader, or
// returns "". All members of a cycle select the same one: the first pgha member by name.
func (v *View) cycleToBreak() string {
	c := &v.Store.Cluster
	path := []string{v.Self.Name}
	for next := v.Self.Tags.ReplicateFrom; next != v.Self.Name; {
		m := c.member(next)
		if m == nil || next == c.Leader.Name || m.Tags.NoStream || slices.Contains(path, next) ||
			m.IsPgha() && next < v.Self.Name {
			return ""
		}
		path, next = append(path, next), m.Tags.ReplicateFrom
	}
	return strings.Join(append(path, v.Self.Name), " -> ")
}

// receivesWAL reports whether the leader's WAL reaches the standby m. A pgha member leaves an upstream that has none,
// so its own state suffices. Patroni does not, so the chain is followed through Patroni members.
func (c *Cluster) receivesWAL(m *Member) bool {
	for range len(c.Members) {
		switch {
		case m.Tags.NoStream:
			return m.ReplicationState != "" // it restores from the archive
		case m.IsPgha():
			return m.ReplicationState == "streaming"
		case m.ReplicationState != "streaming" && publishesReplicationState(m.Version):
			return false
		}
		m = c.member(m.Tags.ReplicateFrom)
		if m == nil || m.Name == c.Leader.Name {
			return true
		}
	}
	return false // a cycle of Patroni members
}

// publishesReplicationState reports whether a version of Patroni is certain to publish replication_state, which was
// added in 3.0.4.
func publishesReplicationState(version string) bool { return version >= "3.0.4" }

// aheadOf reports whether m lags so far behind this member that it would send no WAL for a while. It compares published
// positions, which are about equally old.
func (v *View) aheadOf(m *Member) bool {
	self := v.Store.Cluster.member(v.Self.Name)
	return self != nil && pgstate.Behind(self.XlogLocation, m.XlogLocation) > v.Policy.MaximumLag
}

// starvedFor returns how long the named upstream has received no WAL from the current leader.
func (v *View) starvedFor(name string) time.Duration {
	for _, s := range v.Store.Starved {
		if s.Name == name {
			return v.Now - s.Since
		}
	}
	return 0
}

// starvedAfter updates Store.Starved from one snapshot to the next.
func starvedAfter(starved []MemberSince, before, after *Cluster, now Instant) (next []MemberSince) {
	if !after.Leader.Present {
		return nil
	}
	for i := range after.Members {
		m := after.member(after.Members[i].Tags.ReplicateFrom)
		if m == nil || after.receivesWAL(m) {
			continue
		}
		s := MemberSince{m.Name, now}
		if j := slices.IndexFunc(starved, func(o MemberSince) bool { return o.Name == m.Name }); j >= 0 &&
			before.Leader.Name == after.Leader.Name {
			s = starved[j]
		}
		next = append(next, s)
	}
	return next
}

// CascadeFailed reports whether a standby has tried for too long to stream from upstream, which is not the leader.
func (l *Local) CascadeFailed(upstream string, leader Leader) bool {
	otherStandby := upstream != "" && upstream != leader.Name && upstream != pgstate.RemoteCluster
	cascading := leader.Present && otherStandby
	disconnected := l.Server == ServerRunning && l.Role == pgstate.RoleStandby && !l.Streaming
	return cascading && disconnected && l.At-max(l.StreamingLostAt, l.Since) > cascadeGrace
}

// cascades reports whether m receives the leader's WAL through another standby, and will stream from the leader when a
// switchover names it.
func (c *Cluster) cascades(m *Member) bool {
	fromStandby := m.Tags.ReplicateFrom != "" && m.Tags.ReplicateFrom != c.Leader.Name
	return m.IsPgha() && fromStandby && !m.Tags.NoStream
}

// cascadingCandidateAwaited reports whether the candidate of a due switchover is a cascading standby that still has
// time to connect to this leader.
func cascadingCandidateAwaited(v *View) bool {
	c := &v.Store.Cluster
	m := c.member(c.Failover.Candidate)
	cascading := m != nil && c.cascades(m)
	if !cascading || v.untilScheduled() > 0 || invalidRequest(v) != "" {
		return false
	}
	_, streams := walsender(v, m.Name)
	if streams || memberRefusal(v, m.Name) != "" {
		return false
	}
	excluded := c.Failover.IsSwitchover() && SyncExcludes(c.Sync, m.Name)
	return v.pendingFor() <= switchoverTimeout && !excluded
}

// bestCascading selects a switchover candidate among the cascading standbys, or returns "".
func bestCascading(v *View) string {
	c := &v.Store.Cluster
	var best *Member
	for i := range c.Members {
		m := &c.Members[i]
		cascading := m.Name != v.Self.Name && c.cascades(m) && m.ReplicationState == "streaming"
		eligible := cascading && memberRefusal(v, m.Name) == "" && !SyncExcludes(c.Sync, m.Name)
		if eligible && (best == nil ||
			v.outranks(m.Name, m.Tags.FailoverPriority, best.Name, best.Tags.FailoverPriority)) {
			best = m
		}
	}
	if best == nil {
		return ""
	}
	return best.Name
}
