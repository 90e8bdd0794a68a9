// Package services reports the failures of the services that pgha-agent init installs beside the agent. They run
// independently of it, so the cluster would otherwise look healthy while its clients cannot connect.
//
// Each agent queries systemd about its own host, and connects to the client ports of one other host.
package services

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// The units besides problem.Agent and problem.Etcd.
const (
	Pooler     problem.Service = "pgha-pooler"
	readPooler problem.Service = "pgha-pooler-read"
	proxy      problem.Service = "pgha-proxy"
	vip        problem.Service = "pgha-vip"
)

// effects returns the consequence of each unit's failure, as a format for the name of its member.
func effects() map[problem.Service]string {
	return map[problem.Service]string{ //nolint:gosec // pgha-token.socket is the name of a unit
		problem.Etcd:        "etcd lacks its member on %s",
		proxy:               "clients cannot connect through %s",
		Pooler:              "clients cannot use the pooler on %s, and switchovers may be refused",
		readPooler:          "clients cannot use the pooler for reads on %s",
		vip:                 "%s cannot hold the virtual IP address",
		"pgha-backup":       "backups and dumps fail on %s",
		"pgha-token.socket": "pgha-agent rotate-token fails on %s",
	}
}

// VIPUnreachable is the only problem of this package that concerns no particular host.
const VIPUnreachable problem.Code = "vip_unreachable"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: VIPUnreachable, Severity: problem.Warning, Title: "virtual IP address does not respond",
		Explanation: "This member has been unable to connect to port " + healthPort + " of `pgha.vip` for about half " +
			"a minute. Either no host holds the address, or a firewall blocks that port between the hosts.",
		Action: "Check `systemctl status pgha-vip pgha-proxy` on each host. If the cluster no longer uses the " +
			"address, set `pgha.vip` to `null`.",
	}}
}

// Register adds the periodic checks.
func Register(host *feature.Host) {
	hasProxy := func() bool { return host.Settings().Dynamic.Clients.Proxy }
	hasPoolers := func() bool { return host.Settings().Config.Pgha.Poolers.OnMembers }
	hasVIP := func() bool { return host.Settings().Dynamic.Clients.VIP != "" }
	host.AddService(feature.Service{Name: "systemd units", Run: watchUnits})
	host.AddService(watchPorts(proxy, hasProxy, port{"5000", ""}, port{"5001", ""}, port{healthPort, liveRequest}))
	host.AddService(watchPorts(Pooler, hasPoolers, port{"6432", gssRequest}))
	host.AddService(watchPorts(readPooler, hasPoolers, port{"6433", gssRequest}))
	host.AddService(watch("virtual IP address", hasVIP, vipTolerance, checkVIP))
}

func stopped(service problem.Service, member string) problem.Problem {
	return problem.New(problem.ServiceStopped, "%s is not running on %s", service, member).
		WithRemedy("run on %s: systemctl start %s", member, service)
}

// PortConflict returns an error if a program listens on one of addresses. The host "*" stands for all addresses.
func PortConflict(ctx context.Context, addresses ...string) error {
	for _, address := range addresses {
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", strings.TrimPrefix(address, "*"))
		if err == nil {
			_ = listener.Close() // it has accepted nothing
		} else if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("could not listen on %s: another program uses the port", address)
		}
	}
	return nil
}
