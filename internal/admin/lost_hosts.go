package admin

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/dns"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

// A short timeout alone cannot tell a lost host from a slow or distant one. A lease can: a working member renews it,
// however far it is from this client.
const (
	// shortcutDelay keeps the requests of the shortcut away from a cluster that responds promptly.
	shortcutDelay = 40 * time.Millisecond
	// lostTimeout limits the connections to a host whose member has stopped renewing its lease.
	lostTimeout = 300 * time.Millisecond
	// redialDelay precedes a second connection, because the kernel repeats a lost packet only after a second.
	redialDelay = 100 * time.Millisecond
)

// observe returns the result of observeFully, or that of observeLost if it is conclusive sooner.
func (c *Client) observe(ctx context.Context, state *cluster.State) cluster.Observation {
	empty := cluster.Observation{State: state, Namespace: c.opts.Namespace, Now: c.opts.Now()}
	inspector, ok := c.opts.Store.(dcs.Inspector)
	if !ok || state.WithoutStore() {
		return c.observeFully(ctx, empty)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan cluster.Observation, 2)
	wg.Go(func() { results <- c.observeFully(ctx, empty) })
	wg.Go(func() {
		if !wait.Sleep(ctx, shortcutDelay) {
			return
		}
		if o, conclusive := c.observeLost(ctx, inspector, empty); conclusive {
			results <- o
		}
	})
	return <-results
}

// observeLost observes the cluster with short timeouts. The result is conclusive if only lost hosts have failed to
// respond. A host is lost if its member has missed a renewal of its lease, and none of its ports replies.
func (c *Client) observeLost(
	ctx context.Context, inspector dcs.Inspector, o cluster.Observation,
) (_ cluster.Observation, conclusive bool) {
	lapsed, live := c.splitByLease(ctx, o.State)
	if len(lapsed) == 0 && !o.HasMissingMembers() {
		return o, false
	}
	short, cancel := context.WithTimeout(ctx, lostTimeout)
	defer cancel()
	var reports []cluster.Report
	var servers []dcs.StoreMember
	var wg sync.WaitGroup
	wg.Go(func() { reports, servers = c.query(short, lostTimeout, o.State, lapsed, true) })
	o.Reports = c.Explain(short, o.State, live, cluster.RecentDecisions) // they have the addresses of missing members
	var addresses []string
	for _, h := range o.Hosts() {
		addresses = append(addresses, h.Postgres)
		if !slices.ContainsFunc(live, func(m cluster.Member) bool { return m.Name == h.Name }) {
			addresses = append(addresses, h.Agent)
		}
	}
	o.Ports, o.PortErrors = connectTwice(ctx, addresses)
	wg.Wait()
	o.Reports, o.Etcd = append(o.Reports, reports...), servers
	order := func(r cluster.Report) int {
		return slices.IndexFunc(o.State.Members, func(m cluster.Member) bool { return m.Name == r.Member })
	}
	slices.SortFunc(o.Reports, func(a, b cluster.Report) int { return order(a) - order(b) })
	liveResponded := !slices.ContainsFunc(live, func(m cluster.Member) bool {
		return slices.ContainsFunc(o.Reports, func(r cluster.Report) bool { return r.Member == m.Name && !r.Complete() })
	})
	if !liveResponded || !o.OnlyHostsDown() {
		return o, false
	}
	readLeases(ctx, inspector, &o)
	return o, ctx.Err() == nil
}

// UnlessLost returns ctx, or a context that has expired if the host of m is lost. A request to m then times out at once.
func (c *Client) UnlessLost(ctx context.Context, state *cluster.State, m cluster.Member) context.Context {
	if !c.missedRenewal(ctx, state, m) {
		return ctx
	}
	// A slow or failed lookup says nothing about the host, so it must not count against the short timeout.
	host, port, _ := net.SplitHostPort(m.AgentAddress()) // an empty host fails the lookup
	addresses, err := dns.Resolver().LookupHost(ctx, host)
	if err != nil {
		return ctx
	}
	for i, address := range addresses {
		addresses[i] = net.JoinHostPort(address, port)
	}
	ports, _ := connectTwice(ctx, addresses)
	if slices.ContainsFunc(addresses, func(address string) bool { return ports[address] != cluster.TimedOut }) {
		return ctx
	}
	expired, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	return expired
}

// missedRenewal reports whether the store shows that m has missed a renewal of its lease.
func (c *Client) missedRenewal(ctx context.Context, state *cluster.State, m cluster.Member) bool {
	inspector, ok := c.opts.Store.(dcs.Inspector)
	if !ok || m.Lease == 0 || !m.IsPgha() { // Patroni renews less often
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	remaining, err := inspector.LeaseRemaining(ctx, m.Lease)
	return err == nil && state.MissedRenewal(m, remaining)
}

// splitByLease returns the members with an address that have missed a renewal of their lease, and the others.
func (c *Client) splitByLease(ctx context.Context, state *cluster.State) (lapsed, live []cluster.Member) {
	members := withAddress(state.Members)
	for i, late := range parallel.Map(members, func(m cluster.Member) bool { return c.missedRenewal(ctx, state, m) }) {
		if late {
			lapsed = append(lapsed, members[i])
		} else {
			live = append(live, members[i])
		}
	}
	return lapsed, live
}

// connectTwice is like connect, with two attempts within lostTimeout. An address times out only if both do.
func connectTwice(ctx context.Context, addresses []string) (results map[string]cluster.Reach, errs map[string]string) {
	ctx, cancel := context.WithTimeout(ctx, lostTimeout)
	defer cancel()
	var second map[string]cluster.Reach
	var wg sync.WaitGroup
	wg.Go(func() {
		wait.Sleep(ctx, redialDelay)
		second, _ = connect(ctx, slices.Clone(addresses))
	})
	results, errs = connect(ctx, slices.Clone(addresses))
	wg.Wait()
	for address := range second {
		results[address] = min(results[address], second[address])
	}
	return results, errs
}
