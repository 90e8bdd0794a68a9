package admin

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

// checkProxies returns a warning if the pg_hba in next would exclude the clients of the members' proxies. It does not
// block the change, because clients may connect directly.
func checkProxies(ctx context.Context, state *cluster.State, next []byte) []problem.Problem {
	before, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid configuration has no pg_hba
	after, _, _ := config.ParseDynamic(next)
	if !after.Clients.Proxy {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	var hosts []string
	for _, m := range state.Members {
		host, _ := m.HostPort()
		addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		admitted := func(ip netip.Addr) bool {
			// Debian resolves a host's own name to a loopback address, which the other members do not see.
			return ip.IsLoopback() || !config.LocksOutProxy(before, after, ip.Unmap())
		}
		if len(addresses) > 0 && !slices.ContainsFunc(addresses, admitted) {
			hosts = append(hosts, host)
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	return []problem.Problem{finding(problem.Warning, "postgresql.pg_hba",
		"postgresql.pg_hba locks out clients of the proxies and poolers, which connect from "+strings.Join(hosts, ", "),
		"admit their roles from those addresses, and restrict the clients' addresses with a firewall")}
}
