package cluster

import (
	"slices"
	"time"
)

// MissedRenewal reports whether a member that runs pgha has missed a renewal of a lease with this remaining time.
func (c *State) MissedRenewal(m Member, remaining time.Duration) bool {
	if m.Lease == c.Leader.Lease {
		return !renewedOnTime(remaining, c.leaseTTL())
	}
	return !renewedOnTime(remaining, c.Config.ttl)
}

// AgentAddress returns the host and the port of a member's agent, or "" if they are unknown.
func (m Member) AgentAddress() string { return newHost(m.Name, m.APIURL).Agent }

// HasMissingMembers reports whether a member has left the store without being removed.
func (o Observation) HasMissingMembers() bool { return len(newDiagnosis(o).view.Missing) > 0 }

// OnlyHostsDown reports whether some hosts of members have not replied at all, while all services of the other hosts
// have responded. More time could then change the observation only for the former.
func (o Observation) OnlyHostsDown() bool {
	d := newDiagnosis(o)
	found := false
	for _, h := range d.hosts {
		_, registered := d.State.Find(h.Name)
		replied := h.Etcd != nil && (h.Etcd.Rejected || h.Etcd.Damaged != nil)
		switch {
		case d.Ports[h.Agent] == TimedOut && d.down(h) && !replied:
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

// Complete reports whether the agent has responded to all requests for r.
func (r Report) Complete() bool { return r.Reachable && (r.Steady() || r.Status.State != "") }
