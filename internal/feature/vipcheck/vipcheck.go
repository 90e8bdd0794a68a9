// Package vipcheck reports a virtual IP address that no host holds. keepalived runs independently of the agents, so
// the cluster would otherwise look healthy while its clients cannot connect.
package vipcheck

import (
	"context"
	"net"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// Unreachable is the code of the problem that this package reports.
const Unreachable problem.Code = "vip_unreachable"

const (
	// healthPort is the proxy's port for health checks. A connection to it does not reach PostgreSQL.
	healthPort  = "5002"
	interval    = 10 * time.Second
	dialTimeout = 3 * time.Second
	// tolerated is the number of consecutive failures that a move of the address, or the first start, can explain.
	tolerated = 2
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: Unreachable, Severity: problem.Warning, Title: "virtual IP address does not respond",
		Explanation: "This member has been unable to connect to port " + healthPort + " of `pgha.vip` for about half " +
			"a minute. Either no host holds the address, or a firewall blocks that port between the hosts.",
		Action: "Check `systemctl status pgha-vip pgha-proxy` on each host. If the cluster no longer uses the " +
			"address, set `pgha.vip` to `null`.",
	}}
}

// Register adds the periodic check.
func Register(host *feature.Host) {
	c := checker{port: healthPort}
	host.AddTask(feature.Task{
		Name: "virtual IP address", Interval: interval,
		Run: func(ctx context.Context, env feature.Env) error {
			env.Problems.Set("address", c.check(ctx, env.Settings().Dynamic.Clients.VIP)...)
			return nil
		},
	})
}

type checker struct {
	port     string
	failures int
}

func (c *checker) check(ctx context.Context, vip string) []problem.Problem {
	if vip == "" || responds(ctx, net.JoinHostPort(vip, c.port)) {
		c.failures = 0
		return nil
	}
	if c.failures++; c.failures <= tolerated {
		return nil
	}
	return []problem.Problem{
		Codes().New(Unreachable, "the virtual IP address %s does not respond on port %s", vip, c.port).
			WithRemedy("run systemctl status pgha-vip pgha-proxy on each host"),
	}
}

func responds(ctx context.Context, address string) bool {
	conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err == nil
}
