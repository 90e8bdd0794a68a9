package election

import (
	"slices"
	"time"
)

// A pause disables fencing. A primary that does not learn of the end of the pause therefore keeps running beside its
// successor. This file keeps clients away from it, and names the member without which a pause must not end.

// UnfencedLeader returns the member whose server may be running as the primary of a paused cluster: the holder of the
// leader key, or the last one unless it has released the key. It returns "" if there is none.
func (c *Cluster) UnfencedLeader() string {
	switch {
	case c.Leader.Present:
		return c.Leader.Name
	case released(c, Vacancy{}):
		return ""
	}
	return c.LeaderEpoch.Holder
}

// whatEndsPausedVacancy returns the Plan.Change of a paused cluster without a leader.
func whatEndsPausedVacancy(c *Cluster) string {
	if last := c.UnfencedLeader(); last != "" && c.member(last) == nil { // pghactl resume would be refused
		return "the return of " + last + ", or a manual failover"
	}
	return "pghactl resume, or a manual failover"
}

// PauseWindow returns how long a confirmation of the pause lets a primary pass its health checks, counted from the
// start of the requests. It is less than the ttl for which the others wait after a pause (race.wait_resumed).
func PauseWindow(ttl time.Duration) time.Duration { return ttl / 3 }

// NeedsPauseConfirmation reports whether this server is the primary of a cluster that was paused when the store last
// responded, and that response is no longer recent. It becomes true while the leader lease is still valid.
func NeedsPauseConfirmation(v *View) bool {
	return v.Policy.Pause && v.writable() && v.Now-v.Store.FreshAt > PauseWindow(v.Policy.TTL)
}

// PauseReport is the response of another member to a primary that cannot read the store.
type PauseReport struct {
	Name            string
	Paused, Primary bool
}

// PauseUnconfirmed returns why the reports do not rule out another primary, or "" if they do: every other member that
// was registered is still paused, and is no primary. refuted is true if that is known to be false, rather than unknown.
func PauseUnconfirmed(v *View, reports []PauseReport) (why string, refuted bool) {
	for _, m := range v.Store.Cluster.Members {
		i := slices.IndexFunc(reports, func(r PauseReport) bool { return r.Name == m.Name })
		switch {
		case m.Name == v.Self.Name:
		case i < 0:
			why = m.Name + " does not respond"
		case reports[i].Primary:
			return m.Name + " is a primary", true
		case !reports[i].Paused:
			return m.Name + " is no longer paused", true
		}
	}
	return why, false
}
