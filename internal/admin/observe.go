package admin

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolechange"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// These limit how long AddReports waits for agents, because a prompt status matters more than a complete one. The
	// shorter timeout applies if the consensus store shows no problem.
	reportTimeout        = 1500 * time.Millisecond
	healthyReportTimeout = time.Second
	// fallbackTimeout is how long Observe waits for the store if it can query the agents instead.
	fallbackTimeout = 3 * time.Second
)

// RoleChanges returns the recorded changes of the leader, oldest first.
func RoleChanges(state *cluster.State) []rolechange.Record { return rolechange.Decode(state.Snapshot) }

// Observe returns the complete status of the cluster: Load, Status, AddReports and its fault tolerance. If the store is
// unavailable, it queries the agents at the given addresses (URLs or HOST:PORT) and their peers instead, and sets
// FromAgents in the result. If none responds, it returns the *LoadError.
func (c *Client) Observe(ctx context.Context, agents ...string) (*cluster.View, error) {
	loadCtx := ctx
	if len(agents) > 0 {
		var cancel context.CancelFunc
		loadCtx, cancel = context.WithTimeout(ctx, fallbackTimeout)
		defer cancel()
	}
	state, err := c.Load(loadCtx)
	if err == nil {
		v := c.Status(state)
		c.AddReports(ctx, v)
		v.AddFaultTolerance()
		return v, nil
	}
	if len(agents) > 0 && errors.Is(err, dcs.ErrUnavailable) {
		if v := c.observeAgents(ctx, agents); v != nil {
			return v, nil
		}
	}
	return nil, err
}

// AddReports queries the agents and the servers of the store, and adds the results to v, a result of Status.
func (c *Client) AddReports(ctx context.Context, v *cluster.View) {
	timeout := healthyReportTimeout
	if slices.ContainsFunc(v.Problems, func(p cluster.Problem) bool { return p.Severity != problem.Info }) {
		timeout = reportTimeout
	}
	members := slices.DeleteFunc(slices.Clone(v.Source.Members), func(m cluster.Member) bool { return m.APIURL == "" })
	live := c.queryLive(ctx, timeout, v.Source, members)
	leaderSilent := slices.ContainsFunc(live.Reports, func(r cluster.Report) bool {
		return r.NoResponse && r.Member == v.Leader
	})
	if inspector, ok := c.opts.Store.(dcs.Inspector); ok && leaderSilent {
		ctx, cancel := context.WithTimeout(ctx, healthyReportTimeout)
		defer cancel()
		if remaining, err := inspector.LeaseRemaining(ctx, v.Source.Leader.Lease); err == nil {
			live.LeaseRemaining = &remaining
		}
	}
	v.AddLive(live)
}

// queryLive queries members and the servers of the store concurrently.
func (c *Client) queryLive(
	ctx context.Context, timeout time.Duration, state *cluster.State, members []cluster.Member,
) cluster.Live {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	live := cluster.Live{Now: c.opts.Now(), Reports: make([]cluster.Report, len(members))}
	var wg sync.WaitGroup
	if inspector, ok := c.opts.Store.(dcs.Inspector); ok {
		wg.Go(func() { live.Etcd = inspector.Members(ctx) })
	}
	for i, m := range members {
		wg.Go(func() { live.Reports[i] = c.explainMember(ctx, state, m, 1).report() })
	}
	wg.Wait()
	return live
}

// observeAgents builds a view without the store. It returns nil if no agent responds.
func (c *Client) observeAgents(ctx context.Context, addresses []string) *cluster.View {
	state := c.Discover(ctx, addresses)
	live := c.queryLive(ctx, reportTimeout, state, state.Members)
	if !slices.ContainsFunc(live.Reports, func(r cluster.Report) bool { return r.Error == "" }) {
		return nil
	}
	for i, r := range live.Reports {
		m, s := &state.Members[i], r.Status
		m.Name = r.Member
		m.Role = s.Role
		m.Tags = s.Tags
		m.Version = s.Version
		m.PghaVersion = s.Pgha.Version
		m.State = s.State
		m.Timeline = s.Timeline
		m.ReplicationState = s.ReplicationState
		m.XlogLocation = max(s.Location, s.Received)
		m.ReceiveLSN = s.Received
		m.ReplayLSN = s.Replayed
		if r.Cluster != nil && r.Cluster.Serving {
			state.Leader, state.Status.Optime = election.Leader{Present: true, Name: m.Name}, m.XlogLocation
			state.Config.StandbyCluster = m.Role == restapi.RoleStandbyLeader
		}
	}
	v := cluster.ViewOf(state, c.opts.Namespace)
	v.FromAgents, v.Synchronous = true, "unknown"
	v.Problems = append(v.Problems, cluster.Problem{Problem: problem.New(problem.EtcdUnreachable,
		"the consensus store is unreachable or has no quorum, so this status comes from the agents").
		WithSeverity(problem.Critical).
		WithRemedy("%s", quorumRemedy(state, live.Etcd))})
	v.AddLive(live)
	return v
}

// quorumRemedy names the recovery command if etcd runs on the members' hosts.
func quorumRemedy(state *cluster.State, servers []dcs.StoreMember) string {
	for _, server := range servers {
		host, _, _ := net.SplitHostPort(server.Endpoint)
		prefix := "//" + net.JoinHostPort(host, "")
		if slices.ContainsFunc(state.Members, func(m cluster.Member) bool { return strings.Contains(m.APIURL, prefix) }) {
			return "start a majority of the etcd members; if their hosts are permanently lost, run " +
				"pgha-agent recover on the remaining server"
		}
	}
	return "restore the store or a majority of its servers; no failover is possible without it"
}
