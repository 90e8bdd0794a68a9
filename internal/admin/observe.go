package admin

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/dns"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/dcs"
)

const (
	// reportTimeout limits each request and connection of Inspect, so that a dead host does not delay the status.
	reportTimeout = time.Second
	// slowTimeout is how long a service may take once its port has been found open. It is also how long Observe waits
	// for the store before it turns to the agents.
	slowTimeout = 3 * time.Second
)

// RoleChanges returns the recorded changes of the leader, oldest first.
func RoleChanges(state *cluster.State) []history.RoleChange {
	return history.Decode(state.Snapshot).RoleChanges
}

// Observe loads the cluster and inspects it. If the store is unavailable, it finds the members through the agents at
// the given addresses (URLs or HOST:PORT), and sets FromAgents in the result. Without addresses, or if no agent
// responds, it returns the *LoadError.
func (c *Client) Observe(ctx context.Context, agents ...string) (*cluster.View, error) {
	loadCtx := ctx
	if len(agents) > 0 {
		var cancel context.CancelFunc
		loadCtx, cancel = context.WithTimeout(ctx, slowTimeout)
		defer cancel()
	}
	state, err := c.Load(loadCtx)
	if err == nil {
		return c.Inspect(ctx, state), nil
	}
	if len(agents) > 0 && errors.Is(err, dcs.ErrUnavailable) {
		o := c.observe(ctx, c.Discover(ctx, agents))
		if slices.ContainsFunc(o.Reports, func(r cluster.Report) bool { return r.Reachable }) {
			return cluster.Diagnose(o), nil
		}
	}
	return nil, err
}

// Inspect queries the agents and the servers of the store, and returns the diagnosis. It takes at most about 6 s. state
// may come from Discover, or be marked as stale.
func (c *Client) Inspect(ctx context.Context, state *cluster.State) *cluster.View {
	return cluster.Diagnose(c.observe(ctx, state))
}

func (c *Client) observe(ctx context.Context, state *cluster.State) cluster.Observation {
	o := cluster.Observation{State: state, Namespace: c.opts.Namespace, Now: c.opts.Now()}
	members := slices.DeleteFunc(slices.Clone(state.Members), func(m cluster.Member) bool { return m.APIURL == "" })
	o.Reports, o.Etcd = c.query(ctx, reportTimeout, state, members, true)

	// A connection shows why a service has not responded. One whose port is open is queried again, with more time.
	hosts := o.Hosts()
	responded := func(name string) bool {
		return slices.ContainsFunc(o.Reports, func(r cluster.Report) bool {
			return r.Member == name && r.Reach != cluster.TimedOut
		})
	}
	var addresses []string
	for _, h := range hosts {
		addresses = append(addresses, h.Postgres)
		if !responded(h.Name) {
			addresses = append(addresses, h.Agent)
		}
		if h.Etcd != nil && !h.Etcd.Healthy {
			addresses = append(addresses, h.Etcd.Endpoint)
		}
	}
	o.Ports = connect(ctx, addresses)
	c.queryAgain(ctx, &o, hosts)

	leaderSteady := slices.ContainsFunc(o.Reports, func(r cluster.Report) bool {
		return r.Member == state.Leader.Name && r.Steady()
	})
	if inspector, ok := c.opts.Store.(dcs.Inspector); ok && state.Leader.Present && !state.Stale && !leaderSteady {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		if remaining, err := inspector.LeaseRemaining(ctx, state.Leader.Lease); err == nil {
			o.LeaseRemaining = &remaining
		}
	}
	return o
}

// queryAgain queries the agents and the servers of the store whose ports are open, and replaces their results in o.
func (c *Client) queryAgain(ctx context.Context, o *cluster.Observation, hosts []*cluster.Host) {
	var members []cluster.Member
	store := false
	for _, h := range hosts {
		if o.Ports[h.Agent] == cluster.Reached {
			m, _ := o.State.Find(h.Name) // a missing member has only a name and an address
			m.Name = h.Name
			m.APIURL = h.APIURL
			members = append(members, m)
			o.Reports = slices.DeleteFunc(o.Reports, func(r cluster.Report) bool { return r.Member == h.Name })
		}
		store = store || h.Etcd != nil && o.Ports[h.Etcd.Endpoint] == cluster.Reached
	}
	reports, servers := c.query(ctx, slowTimeout, o.State, members, store)
	o.Reports = append(o.Reports, reports...)
	if store {
		o.Etcd = servers
	}
}

// query queries members and, if store is true, the servers of the store concurrently.
func (c *Client) query(
	ctx context.Context, timeout time.Duration, state *cluster.State, members []cluster.Member, store bool,
) (reports []cluster.Report, servers []dcs.StoreMember) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var wg sync.WaitGroup
	if inspector, ok := c.opts.Store.(dcs.Inspector); ok && store {
		wg.Go(func() { servers = inspector.Members(ctx) })
	}
	reports = c.Explain(ctx, state, members, cluster.RecentDecisions)
	wg.Wait()
	return reports, servers
}

// connect opens and closes a TCP connection to each address that is not empty, concurrently.
func connect(ctx context.Context, addresses []string) map[string]cluster.Reach {
	// The timeout leaves time for the first retransmission, so that one lost packet does not look like a closed port.
	dialer := net.Dialer{Timeout: reportTimeout * 5 / 4, Resolver: dns.Resolver()}
	addresses = slices.DeleteFunc(addresses, func(a string) bool { return a == "" })
	results := map[string]cluster.Reach{}
	for i, result := range parallel.Map(addresses, func(address string) cluster.Reach {
		switch conn, err := dialer.DialContext(ctx, "tcp", address); {
		case err == nil:
			_ = conn.Close() // nothing was sent
			return cluster.Reached
		case errors.Is(err, syscall.ECONNREFUSED):
			return cluster.Refused
		}
		return cluster.TimedOut
	}) {
		results[addresses[i]] = result
	}
	return results
}
