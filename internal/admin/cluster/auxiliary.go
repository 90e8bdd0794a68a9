package cluster

import (
	"slices"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

// Auxiliary reports whether m is a standby that neither leads nor confirms commits, such as a delayed or a report-only
// member. The cluster's availability does not depend on its replication, so planned work does not wait for that.
func (c *State) Auxiliary(m Member) bool {
	// A voter also publishes nosync while it leaves the synchronous set for a restart.
	return m.Member.Tags.Auxiliary() && !c.IsLeader(m) && !c.InSync(m.Name)
}

// Trails reports whether m is an auxiliary member that may take hours to replay the leader's current WAL.
func (c *State) Trails(m Member) bool {
	return c.Auxiliary(m) && (m.Behind || m.ReplicationState != "streaming")
}

// expectsDisconnection reports whether the named member is an auxiliary one whose agent has reported that it streams
// again after its replay. That is how a delayed standby follows each of its restarts and each change of the leader.
func (c *State) expectsDisconnection(name string, reported []problem.Problem) bool {
	m, _ := c.Find(name)
	waits := func(p problem.Problem) bool { return p.Code == problem.ReplayDelayed }
	return c.Auxiliary(m) && slices.ContainsFunc(reported, waits)
}

// WithStatus returns m with the values of its agent's response. Its key may predate a restart, for which a voter publishes
// nosync.
func (m Member) WithStatus(s api.Status) Member {
	m.ReplicationState = s.ReplicationState
	m.Member.Tags = dcs.DecodeTags(s.Tags)
	return m
}
