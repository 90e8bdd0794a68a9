package election

import (
	"cmp"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// PendingCandidate is reported by a member that can probably lead soon, even if it cannot now: its server is starting
// or replaying WAL, or it cannot reach the store. After an outage of the whole cluster the last leader is usually in
// this state, and has rows that no other member has. The zero value means that this does not apply.
type PendingCandidate struct {
	Expected bool
	Timeline pgstate.Timeline
	// LSN is the actual end of its WAL, not the position in pg_control. It is zero if not yet known.
	LSN pgstate.LSN
}

// PendingCandidacy returns the status that this member reports so that peers with less WAL wait for it.
func PendingCandidacy(v View) PendingCandidate {
	l := &v.Local
	switch {
	case v.Self.Tags.NoFailover, v.Policy.StandbyCluster, v.Policy.Pause, v.Stopping, !v.Fencer.Alive,
		v.Fencer.Unmet != "", justAbdicated(&v), justResigned(&v), l.Sessions.State == SessionsUnusable,
		l.Data != DataCluster, v.restored(), l.Timeline != 0 && l.Timeline < v.Store.Cluster.Restore.Floor,
		v.upgrading(), v.DataOutdated(), excludedByReuse(&v) != "",
		recentFailure(&v, JobPromote), recentFailure(&v, JobStart), v.retryIn(JobStart) > 0:
		return PendingCandidate{}
	}
	s := PendingCandidate{Expected: true, Timeline: l.Timeline, LSN: l.WALEnd}
	ledLast := v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name && !v.leads()
	switch {
	case l.Server == ServerDown, l.Server == ServerDying, l.Server == ServerStarting:
		return s
	case !v.standby() && ledLast:
		return s // about to be demoted, or too busy to respond
	case !v.standby():
		return PendingCandidate{}
	case l.LSN == 0:
		return s // still replaying the WAL that it had received
	case v.Lease == 0, !v.Fresh(),
		l.Sessions.State != SessionsAccepted,              // it is being restarted
		(v.noLeader() || ledLast) && ineligible(&v) == "": // the report still counts if it misses later probes
		s.LSN = l.LSN
		return s
	}
	return PendingCandidate{}
}

// awaitedCandidate returns the reason to wait for a member that has, or may have, more WAL and could lead soon, and the
// remaining wait. The reason is "" if there is no such member. In a synchronous cluster the votes determine which
// member has all acknowledged commits.
func awaitedCandidate(v *View) (why string, left time.Duration) {
	c, vacancy := &v.Store.Cluster, &v.Store.Vacancy
	if named(v) || c.Sync.Active() || vacancy.Since == 0 {
		return "", 0
	}
	if name := preferred(v); name != "" && v.Now-vacancy.Since < yieldTimeout {
		return name + " " + v.advantage(name) + " and has not yet reported whether it can lead",
			yieldTimeout - (v.Now - vacancy.Since)
	}
	// When the whole cluster starts, wait for the slowest server, not for the store.
	left = max(vacancy.Since, v.Local.Since) + v.Policy.TTL - v.Now
	if left <= 0 || v.Policy.StandbyCluster { // the remote cluster has all WAL
		return "", 0
	}
	return possiblyAhead(v), left
}

// possiblyAhead describes a member that is probably alive and may have more WAL than this one, or returns "".
func possiblyAhead(v *View) string {
	if name := slowStandby(v); name != "" {
		return name + " has not reported its WAL position yet"
	}
	c := &v.Store.Cluster
	last := cmp.Or(leaderBeforeStart(v), leaderAfterSharedOutage(v))
	gaveUp := last == "" && released(c, v.Store.Vacancy) && !lacksReleased(v)
	if gaveUp && c.Release.Checkpoint != 0 {
		return ""
	}
	if p, _ := v.Probes.Response(last); last != "" && !p.Responded && !p.Pending.Expected {
		return last + " was the last leader, may have more WAL, and is not responding yet"
	}
	for _, p := range v.Probes.Responses {
		steppedDown := p.Name == c.Failover.Leader && v.untilScheduled() <= 0 || gaveUp && p.Name == lastHolder(v)
		switch s := p.Pending; {
		case !s.Expected || p.Name == v.Self.Name || steppedDown:
		case s.LSN == 0:
			return p.Name + " is starting, and its WAL position is not known yet"
		case s.Timeline > v.Local.Timeline:
			return fmt.Sprintf("%s is on timeline %d, ahead of this member's timeline %d, and may be able to lead soon",
				p.Name, s.Timeline, v.Local.Timeline)
		case s.Timeline == v.Local.Timeline && s.LSN > v.Local.LSN:
			return fmt.Sprintf("%s has %d more bytes of WAL and may be able to lead soon", p.Name,
				uint64(s.LSN-v.Local.LSN))
		}
	}
	return ""
}

// leaderBeforeStart returns the last leader if its key was gone before this agent started and it may have commits that
// this member lacks, and otherwise "". The whole cluster is then probably starting, and that member may be the slowest.
// Only a shutdown checkpoint shows where its WAL ends, and a leader that was killed has recorded none.
func leaderBeforeStart(v *View) string {
	c, vacancy := &v.Store.Cluster, v.Store.Vacancy
	switch {
	case vacancy.Revision != 0:
		return ""
	case released(c, vacancy) && c.Release.Checkpoint != 0:
		if lacksReleased(v) {
			return c.Release.Name
		}
		return ""
	case v.Store.LastLeader != "": // the agent has seen a key, and has only missed its deletion
		return ""
	case v.Policy.StandbyCluster, c.LeaderEpoch.Holder == v.Self.Name:
		return ""
	}
	return c.LeaderEpoch.Holder
}

// slowStandby returns a member that may have more WAL and is registered as a running standby, but did not respond to
// the last probe. A probe is so short that a busy host can miss it.
func slowStandby(v *View) string {
	if holdsFinalWAL(v) {
		return ""
	}
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		p, _ := v.Probes.Response(m.Name)
		rival := m.Name != v.Self.Name && m.Name != lastHolder(v) && !m.Tags.NoFailover
		silent := !p.Responded && !p.Pending.Expected
		if rival && silent && m.State == StateRunning {
			return m.Name
		}
	}
	return ""
}

// leaderAfterSharedOutage returns the last leader if it probably lost its lease through no fault of its own, and
// otherwise "". Either it has reported that, or this member's own lease expired too: all hosts were suspended, or the
// store was. Hosts do not resume at the same moment, and the last leader is the slowest, because it is fenced first.
func leaderAfterSharedOutage(v *View) string {
	c := &v.Store.Cluster
	sharedOutage := v.LeaseReplacedAt != 0 && v.LeaseReplacedAt+v.Policy.TTL >= v.Store.Vacancy.Since
	if released(c, v.Store.Vacancy) {
		sharedOutage = c.Release.Reason == ReasonAbandoned
	}
	if !sharedOutage || c.LeaderEpoch.Holder == v.Self.Name {
		return ""
	}
	return c.LeaderEpoch.Holder
}

// lacksReleased reports whether a leader that shut down cleanly without a successor had more WAL than this member.
func lacksReleased(v *View) bool {
	r, l := &v.Store.Cluster.Release, &v.Local
	behind := l.Timeline < r.Timeline || l.Timeline == r.Timeline && l.LSN < r.Checkpoint
	return r.Checkpoint != 0 && behind
}

// preferred returns a member that outranks this one and has not responded, or has not yet established that it
// has all WAL. Members that responded as eligible are compared by betterCandidate.
func preferred(v *View) string {
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		p, _ := v.Probes.Response(m.Name)
		late := !p.Responded || p.WatchdogFailed || receivingFinalWAL(v, p)
		if late && v.outranks(m.Name, m.Tags.FailoverPriority, v.Self.Name, v.Self.Tags.FailoverPriority) &&
			!m.Tags.NoFailover && m.Name != v.Self.Name &&
			m.Name != v.Store.Cluster.LeaderEpoch.Holder && m.Name != v.Store.Vacancy.Patroni {
			return m.Name
		}
	}
	return ""
}

// receivingFinalWAL reports whether a standby is probably about to have as much WAL as this member. A leader that shuts
// down releases the key as soon as one standby has all of its WAL, and keeps sending to the others.
func receivingFinalWAL(v *View, p Probe) bool {
	return holdsFinalWAL(v) && p.Timeline == v.Local.Timeline && p.LSN < v.Local.LSN
}
