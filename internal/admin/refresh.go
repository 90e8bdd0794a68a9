package admin

import (
	"context"
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
)

// Survey is like Inspect, but returns the observation, for Refresh.
func (c *Client) Survey(ctx context.Context, state *cluster.State) cluster.Observation {
	return c.observe(ctx, state)
}

// Refresh updates an observation with a newer state, and with new reports of the agents that responded to it. It takes
// at most a second, whereas Survey waits several seconds for a service that hangs, during which its other reports age.
// An agent that has stopped responding keeps its last report, with the error; only Survey finds the cause.
func (c *Client) Refresh(ctx context.Context, o cluster.Observation, state *cluster.State) cluster.Observation {
	if state.Leader.Lease != o.State.Leader.Lease {
		o.LeaseRemaining = nil
	}
	o.State, o.Now = state, c.opts.Now()
	o.Reports = slices.Clone(o.Reports)
	index := func(name string) int {
		return slices.IndexFunc(o.Reports, func(r cluster.Report) bool { return r.Member == name })
	}
	members := slices.DeleteFunc(slices.Clone(state.Members), func(m cluster.Member) bool {
		i := index(m.Name)
		return m.APIURL == "" || i >= 0 && !o.Reports[i].Reachable
	})
	reports, _ := c.query(ctx, reportTimeout, state, members, false)
	for _, r := range reports {
		switch i := index(r.Member); {
		case i < 0 && r.Reachable:
			o.Reports = append(o.Reports, r)
		case r.Reachable:
			o.Reports[i] = r
		case i >= 0:
			o.Reports[i].Reachable, o.Reports[i].Error = false, r.Error
		}
	}
	return o
}
