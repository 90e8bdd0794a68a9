package election

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section selects the upstream for streaming and the source for clones.

// Source is a server to stream or clone from. It need not be a member.
type Source struct{ Name, ConnURL string }

// uncompared reports whether m was the previous leader and does not stream from the current one yet, so that it may
// have diverged WAL.
func (v *View) uncompared(m *Member) bool {
	formerLeader := m.Name == v.Store.PreviousLeader && m.Name != v.Store.Cluster.Leader.Name
	return formerLeader && m.IsPgha() && m.ReplicationState != "streaming"
}

// WithholdsWAL reports whether a server that is about to start as a standby must refuse replication connections: it
// last ran as a primary, and its history has not been compared with the leader's. before is true if it already refused
// them; only leading or following the leader ends that. Otherwise other standbys and external WAL receivers would have
// to be rewound with it, or could not continue with the next leader's WAL.
func WithholdsWAL(v View, before bool) bool {
	formerPrimary := v.Local.Data == DataCluster && (before || !v.Local.Signal)
	uncompared := formerPrimary && v.diverged() == DivergenceUnknown
	willFollow := !v.LeaderLease.Held() && !v.Self.Tags.NoStream
	return v.restored() || uncompared && willFollow
}

// source returns the upstream to stream from: the replicatefrom member if the leader's WAL arrives that way (see
// cascadeSource), and otherwise the leader (row H-089). The leader of a standby cluster streams from the remote
// cluster (row H-183).
func (v *View) source() (Source, bool) {
	c := &v.Store.Cluster
	if v.Policy.StandbyCluster && v.LeaderLease.Held() {
		return v.Policy.Remote, v.Policy.Remote.ConnURL != ""
	}
	if m, _ := v.cascadeSource(); m != nil {
		return Source{m.Name, m.ConnURL}, true
	}
	if c.Leader.Name == v.Self.Name {
		return Source{}, false
	}
	m, ok := v.leaderMember()
	return Source{m.Name, m.ConnURL}, ok && m.ConnURL != ""
}

// MustUnfollowFirst reports whether a standby must disconnect from its old upstream before it checks that it can follow
// the new one. The new leader may take seconds to promote. A former leader that restarts as a standby in that time
// would send WAL that the new leader lacks, and this standby would have to be rewound too.
func MustUnfollowFirst(v View, upstream string) bool {
	c, now := &v.Store.Cluster, v.Local.Upstream
	followsOtherThanLeader := now != "" && c.Leader.Present && now != c.Leader.Name
	return followsOtherThanLeader && now != upstream
}

// TooEarlyToFollow reports whether a running standby must not follow the leader yet because the leader is not promoted
// and has less WAL. The histories diverge at the promotion, and the standby would be stuck at that point indefinitely.
// It also waits if the promotion may leave it with an incomplete record beyond the fork (hazard 27).
func TooEarlyToFollow(v View, upstream string, inRecovery pgstate.Tristate, own, theirs pgstate.LSN, mayEndInRecord bool) bool {
	awaitsPromotion := upstream == v.Store.Cluster.Leader.Name && !v.Policy.StandbyCluster && inRecovery == pgstate.Yes
	return awaitsPromotion && (own > theirs || mayEndInRecord)
}

// RecordToDiscard returns the position of the incomplete WAL record that the server must discard before it starts, or
// zero (hazard 27).
func RecordToDiscard(v View) pgstate.LSN {
	if v.diverged() != DivergenceIncomplete {
		return 0
	}
	return v.Local.IncompleteAt
}

// mustStopForIncomplete reports whether a running standby must be stopped to discard an incomplete record.
func (v *View) mustStopForIncomplete() bool {
	return v.standby() && v.diverged() == DivergenceIncomplete && v.retryIn(JobStop) == 0
}

func stopForIncomplete(v *View) Plan {
	if v.Policy.Pause {
		return problem("cluster is paused: PostgreSQL cannot stream until a restart discards an incomplete WAL record",
			"pghactl restart "+v.Self.Name+", or pghactl resume")
	}
	return do("restarting PostgreSQL to discard an incomplete WAL record", StopServer{Fast: true})
}

// cloneSource returns the member to clone from: preferredSource, unless that is damaged and another member is not.
func (v *View) cloneSource() (*Member, bool) {
	m, ok := v.preferredSource()
	if v.bypasses(m.Name) {
		return v.soundSource(), true
	}
	return m, ok
}

// preferredSource prefers a source in this member's zone, then a member tagged
// clonefrom, which offloads the leader, and then this member's upstream, provided that they follow the leader;
// otherwise it returns the leader (row H-100). It also returns the leader after a failed or unusable clone, until
// fallbackSource applies.
func (v *View) preferredSource() (*Member, bool) {
	if m := v.fallbackSource(); m != nil {
		return m, true
	}
	if v.Result(JobClone).Failures == 0 && !v.CloneWasUnusable() {
		tagged := v.standbySource(func(m *Member) bool { return m.Tags.CloneFrom })
		if m := cmp.Or(v.sourceInZone(), tagged, v.upstreamSource()); m != nil && !m.Unverified() {
			return m, true
		}
	}
	return v.leaderSource()
}

// upstreamSource returns this member's upstream if that is a replica that follows the leader, and otherwise nil.
func (v *View) upstreamSource() *Member {
	src, ok := v.source()
	return v.standbySource(func(m *Member) bool { return ok && m.Name == src.Name })
}

// leaderSource returns the leader, and whether this member can clone from it.
func (v *View) leaderSource() (*Member, bool) {
	m, ok := v.leaderMember()
	return m, ok && m.Name != v.Self.Name && m.ConnURL != ""
}

// leaderCloneAttempts is the number of failed clones after which other sources than the leader are tried.
const leaderCloneAttempts = 3

// fallbackSource returns the standby whose turn it is after repeated failures, or nil for the leader's turn. The cause
// may be specific to the leader, such as an unreadable file, a damaged page or too few WAL senders.
func (v *View) fallbackSource() *Member {
	r := v.Result(JobClone)
	if r.Failures < leaderCloneAttempts || r.Class == ClassEnv || r.Class == ClassStore {
		return nil
	}
	var sources []*Member
	for i := range v.Store.Cluster.Members {
		if m := &v.Store.Cluster.Members[i]; v.followsLeader(m) {
			sources = append(sources, m)
		}
	}
	sources = append(sources, nil)
	return sources[(r.Failures-leaderCloneAttempts)%len(sources)]
}

// CloneWasUnusable reports whether a clone for the current leader succeeded and another one is needed without an
// operator's request.
func (v *View) CloneWasUnusable() bool {
	last := v.Result(JobClone)
	_, requested := v.command(CommandReinit)
	succeeded := last.At != 0 && last.Err == ""
	return succeeded && last.For == v.Store.Cluster.Leader.ModRevision && !requested
}

// standbySource returns the most advanced suitable replica that follows the leader, or nil. Ties go to the first by
// name.
func (v *View) standbySource(suitable func(*Member) bool) *Member {
	var best *Member
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		offered := suitable(m) && v.followsLeader(m)
		if offered && (best == nil || m.ReplayLSN > best.ReplayLSN) {
			best = m
		}
	}
	return best
}

// followsLeader reports whether m is another replica that streams on the leader's timeline, so that a clone of it can
// follow the leader. The clone receives any missing commits from the leader.
func (v *View) followsLeader(m *Member) bool {
	leader, ok := v.leaderMember()
	if !ok || m.Name == v.Self.Name || m.Name == leader.Name {
		return false
	}
	streaming := m.State == StateRunning && m.Role == "replica" && m.ReplicationState == "streaming"
	onLeaderTimeline := m.Timeline != 0 && m.Timeline == leader.Timeline
	return streaming && onLeaderTimeline && m.ConnURL != ""
}

// cloneFrom returns the action to clone from src. The clone follows this member's usual upstream.
func cloneFrom(v *View, src *Member) Clone {
	c := Clone{Source: src.Name, ConnURL: src.ConnURL}
	if up, ok := v.source(); ok && up.Name != src.Name {
		c.Upstream, c.UpstreamConnURL = up.Name, up.ConnURL
	}
	return c
}

// This section decides whether a standby follows the member in its replicatefrom tag. It does so only while the
// leader's WAL arrives that way, and follows the leader otherwise.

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
