package election

import (
	"fmt"
	"time"
)

// Soon is what a member says of itself that cannot lead at the moment, and whose hindrance may pass by itself: its server is on
// its way up, it reads its log, or it has lost sight of the store. Who led last is mostly one of these when a whole cluster has
// stood still, and has rows that nobody else has. The zero value is a member that has nothing of the kind to say.
type Soon struct {
	Expected bool
	Timeline Timeline
	// LSN is where its log really ends, not what pg_control names; zero: not known yet.
	LSN LSN
	// NoStore: it does not reach the store, and nobody knows for how long.
	NoStore bool
}

// storelessPatience is how long a member with more log is waited for that does not reach the store.
const storelessPatience = 5 * time.Second

// CouldLeadSoon is what this member tells the others, so that they wait for it where it has more than they have.
func CouldLeadSoon(v View) Soon {
	l := &v.Local
	switch {
	case v.Self.Tags.NoFailover, v.Policy.StandbyCluster, v.Policy.Pause, v.Stopping, !v.Fencer.Alive, v.Fencer.Lacks != "",
		l.Data != DataCluster, recentFailure(&v, JobPromote), recentFailure(&v, JobStart):
		return Soon{}
	}
	s := Soon{Expected: true, Timeline: l.Timeline, LSN: l.LogEnd, NoStore: v.Lease == 0 || !v.Fresh()}
	switch {
	case l.Server == ServerDown, l.Server == ServerDying, l.Server == ServerStarting:
		return s
	case l.Server != ServerRunning || l.Role != RoleStandby:
		return Soon{}
	case l.LSN == 0:
		return s // it still reads what it had received
	case s.NoStore:
		s.LSN = l.LSN
		return s
	}
	return Soon{}
}

// awaited says which member is waited for, because it has, or may have, more log and could lead soon; empty: none. How long is
// left of that is the second result. In a synchronous cluster the votes say who has everything that was acknowledged.
func awaited(v *View) (why string, left time.Duration) {
	c, gap := &v.Store.Cluster, &v.Store.Vacancy
	if named(v) || c.Sync.Active() || gap.Since == 0 {
		return "", 0
	}
	if name := preferred(v); name != "" && v.Now-gap.Since < betterFirst {
		return name + " has the higher failover_priority, and has not said yet that it could lead", betterFirst - (v.Now - gap.Since)
	}
	if released(c, *gap) && !lacksReleased(v) {
		return "", 0
	}
	begin := max(gap.Since, v.Local.Since) // a whole cluster that starts waits for its slowest server, not for the store
	if p, _ := v.Probes.Answer(c.Release.Name); released(c, *gap) && gap.Revision == 0 && !p.Answered && !p.Soon.Expected && begin+v.Policy.TTL > v.Now {
		// This agent has just started: so may the others, and who led last be the last of them.
		why, left = fmt.Sprintf("%s shut down as the leader with more WAL, and does not answer yet", c.Release.Name), begin+v.Policy.TTL-v.Now
	}
	for _, p := range v.Probes.Answers {
		s := p.Soon
		patience := v.Policy.TTL
		if s.NoStore {
			patience = min(patience, storelessPatience)
		}
		rest := begin + patience - v.Now
		switch {
		case !s.Expected || rest <= left || p.Name == v.Self.Name || p.Name == c.Failover.Leader && v.untilScheduled() <= 0:
		case s.LSN == 0:
			why, left = p.Name+" is starting, and how much WAL it has is not known yet", rest
		case s.Timeline > v.Local.Timeline:
			why, left = fmt.Sprintf("%s has WAL of timeline %d, this member of %d, and could lead soon", p.Name, s.Timeline, v.Local.Timeline), rest
		case s.Timeline == v.Local.Timeline && s.LSN > v.Local.LSN:
			why, left = fmt.Sprintf("%s has %d bytes more WAL and could lead soon", p.Name, uint64(s.LSN-v.Local.LSN)), rest
		}
	}
	return why, left
}

// lacksReleased says that a leader which shut down cleanly, with nobody there to take over, had more log than this member.
func lacksReleased(v *View) bool {
	r, l := &v.Store.Cluster.Release, &v.Local
	return r.Checkpoint != 0 && (l.Timeline < r.Timeline || l.Timeline == r.Timeline && l.LSN < r.Checkpoint)
}

// preferred names a member with a higher failover_priority that has not answered, or does not know yet that it has all of the log. Who has
// answered as one that may lead is judged by what it has (better).
func preferred(v *View) string {
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		p, _ := v.Probes.Answer(m.Name)
		late := !p.Answered || p.WatchdogFailed
		if late && m.Tags.FailoverPriority > v.Self.Tags.FailoverPriority && !m.Tags.NoFailover && m.Name != v.Self.Name &&
			m.Name != v.Store.Cluster.LeaderEpoch.Holder && m.Name != v.Store.Vacancy.Patroni {
			return m.Name
		}
	}
	return ""
}
