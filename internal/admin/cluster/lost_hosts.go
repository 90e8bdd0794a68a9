package cluster

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

// MissedRenewal reports whether a member that runs pgha has missed a renewal of a lease with this remaining time.
func (c *State) MissedRenewal(m Member, remaining time.Duration) bool {
	if m.Lease == c.Leader.Lease {
		return !renewedOnTime(remaining, c.leaseTTL())
	}
	return !renewedOnTime(remaining, c.Config.ttl)
}

// HasMissingMembers reports whether a member has left the store without being removed.
func (o Observation) HasMissingMembers() bool { return len(newDiagnosis(o).view.Missing) > 0 }

// OnlyHostsDown reports whether some hosts of members have not replied at all, while all services of the other hosts
// have responded. More time could then change the observation only for the former.
func (o Observation) OnlyHostsDown() bool {
	d := newDiagnosis(o)
	found := false
	for _, h := range d.hosts {
		_, registered := d.State.Find(h.Name)
		refused := h.Etcd != nil && h.Etcd.Rejected
		switch {
		case d.Ports[h.Agent] == TimedOut && d.down(h) && !refused:
			found = true
		case h.missing != nil, registered && !d.report(h.Name).Complete(), h.Etcd != nil && !h.Etcd.Healthy,
			h.Postgres != "" && d.Ports[h.Postgres] != Reached:
			return false
		}
	}
	// Without a majority of etcd's servers, the hosts do not include them.
	return found && !d.majorityLost() && !slices.ContainsFunc(d.hosts, func(h *Host) bool {
		return d.PortErrors[h.Agent] != ""
	})
}

// HostDown reports whether no port of a member's host has replied.
func (v *View) HostDown(member string) bool {
	return slices.ContainsFunc(v.Problems, func(p Problem) bool { return p.Code == problem.HostDown && p.Member == member })
}

// Complete reports whether the agent has responded to all requests for r.
func (r Report) Complete() bool { return r.Reachable && (r.Steady() || r.Status.State != "") }
