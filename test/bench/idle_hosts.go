package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/cluster"
)

// The groups of programs on a host. Those of pgha include the process that supervises each program.
const (
	agentGroup  = "Agent"
	etcdGroup   = "etcd"
	serverGroup = "PostgreSQL"
	proxyGroup  = "HAProxy"
	poolerGroup = "Poolers"
	backupGroup = "Backup worker"
)

// groupOf returns the group of a process. The fencers and the stand-in belong to the agent.
func groupOf(p cluster.Process) string {
	command := p.Comm
	if command == "pgha-agent" && len(p.Args) > 1 {
		command = p.Args[1]
	}
	switch command {
	case "postgres":
		return serverGroup
	case "etcd":
		return etcdGroup
	case "haproxy", "proxy":
		return proxyGroup
	case "pgbouncer", "pooler":
		return poolerGroup
	case "backup-worker":
		return backupGroup
	}
	return agentGroup
}

// hostCost is the CPU time per minute and the memory of each group on one host.
type hostCost struct {
	title  string
	groups map[string]cluster.Usage
}

// usageByGroup returns the usage of a machine's processes. The CPU time includes their children that have exited.
func usageByGroup(ctx context.Context, m *machine) (groups map[string]cluster.Usage, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// An attempt fails if a process exits meanwhile.
	err = await(ctx, 10*time.Millisecond, func(context.Context) error {
		groups = map[string]cluster.Usage{}
		all, err := m.Processes()
		for _, p := range all {
			own, ownErr := cluster.UsageOf([]cluster.Process{p})
			exited, exitedErr := p.ChildrenCPU()
			sum := groups[groupOf(p)]
			groups[groupOf(p)] = cluster.Usage{CPU: sum.CPU + own.CPU + exited, PSS: sum.PSS + own.PSS}
			err = errors.Join(err, ownErr, exitedErr)
		}
		return err
	})
	return groups, err
}

// measureHosts measures the leader's host and a standby's host of all sites during the same span.
func measureHosts(ctx context.Context, sites []*site, span time.Duration) (costs []hostCost, err error) {
	var hosts []*machine
	for i, role := range []string{"leader", "standby"} {
		for _, t := range sites {
			hosts = append(hosts, t.members[i])
			costs = append(costs, hostCost{title: t.contender + ", " + role})
		}
	}
	began := make([]time.Time, len(hosts))
	for _, delay := range []time.Duration{min(idleSettle, span), span} {
		if err := wait.For(ctx, delay); err != nil {
			return nil, err
		}
		for i, m := range hosts {
			groups, err := usageByGroup(ctx, m)
			if err != nil {
				return nil, fmt.Errorf("could not measure the idle cost of %s: %w", costs[i].title, err)
			}
			for name, first := range costs[i].groups {
				last := groups[name]
				last.CPU = time.Duration(float64(last.CPU-first.CPU) / time.Since(began[i]).Minutes())
				groups[name] = last
			}
			costs[i].groups, began[i] = groups, time.Now()
		}
	}
	return costs, nil
}
