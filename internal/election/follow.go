package election

import (
	"cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file selects the upstream for streaming and the source for clones.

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
