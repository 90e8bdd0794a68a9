package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// idle is the resource usage of an idle cluster.
type idle struct {
	Mode cluster.Mode  `json:"mode"`
	TTL  time.Duration `json:"ttl_ns"`
	Span time.Duration `json:"span_ns"`
	// Checked is set if HAProxy ran its health checks, about eleven per second and member.
	Checked bool `json:"checked"`
	// Members holds each member's CPU time in the span and memory at its end.
	Members []idleMember `json:"members"`
	// EtcdWrites counts the writes in the span. Lease keep-alives are not writes.
	EtcdWrites int64 `json:"etcd_writes"`
}

type idleMember struct {
	Name      string        `json:"name"`
	Role      string        `json:"role"`
	AgentCPU  time.Duration `json:"agent_cpu_ns"` // including its stand-in, like AgentRSS
	FencerCPU time.Duration `json:"fencer_cpu_ns"`
	AgentRSS  int64         `json:"agent_rss_bytes"`
	FencerRSS int64         `json:"fencer_rss_bytes"`
}

// usage returns the CPU time and memory of a member's processes of one kind.
func usage(m *cluster.Member, kind cluster.Kind) (cpu time.Duration, rss int64, err error) {
	found, err := m.Processes(kind)
	if err != nil {
		return 0, 0, err
	}
	if len(found) == 0 {
		return 0, 0, fmt.Errorf("idle cost of %s: no %s", m.Name, kind)
	}
	for _, p := range found {
		c, err := p.CPU()
		if err != nil {
			return 0, 0, err
		}
		r, err := p.RSS()
		if err != nil {
			return 0, 0, err
		}
		cpu, rss = cpu+c, rss+r
	}
	return cpu, rss, nil
}

// idleWithoutChecks measures idle usage while health checks are suspended.
func (b *bench) idleWithoutChecks(ctx context.Context) (idle, error) {
	primary, err := b.c.WaitHealthy(ctx, b.standbys(), time.Minute)
	if err != nil {
		return idle{}, err
	}
	resume, err := b.c.Proxy.Suspend()
	if err != nil {
		return idle{}, err
	}
	out, err := b.measureIdle(ctx, primary)
	return out, errors.Join(err, resume())
}

// idleWithChecks measures idle usage while HAProxy checks the members.
func (b *bench) idleWithChecks(ctx context.Context) (idle, error) {
	primary, err := b.c.WaitHealthy(ctx, b.standbys(), time.Minute)
	if err != nil {
		return idle{}, err
	}
	out, err := b.measureIdle(ctx, primary)
	out.Checked = true
	return out, err
}

// waitQuiet waits until etcd has had no writes for a while. A newly started server writes WAL for about a minute, and
// every position is published.
func (b *bench) waitQuiet(ctx context.Context) error {
	const quiet = 20 * time.Second
	last, since := int64(0), cluster.Mono()
	return b.c.WaitFor(ctx, 3*time.Minute, "writes to etcd to stop", func(ctx context.Context) (bool, string) {
		revision, err := b.c.Etcd.Revision(ctx)
		if err != nil || revision != last {
			last, since = revision, cluster.Mono()
		}
		return cluster.Mono()-since >= quiet, fmt.Sprint("revision ", revision, " ", err)
	})
}

// measureIdle measures one span in which the cluster must not change.
func (b *bench) measureIdle(ctx context.Context, primary *cluster.Member) (idle, error) {
	out := idle{Mode: b.mode, TTL: b.ttl}
	if err := b.waitQuiet(ctx); err != nil {
		return out, err
	}
	start := make(map[string][2]time.Duration)
	for _, m := range b.c.Members {
		agent, _, err1 := usage(m, cluster.Agent|cluster.StandIn)
		fencer, _, err2 := usage(m, cluster.Fencers)
		if err1 != nil || err2 != nil {
			return out, fmt.Errorf("%w %w", err1, err2)
		}
		start[m.Name] = [2]time.Duration{agent, fencer}
	}
	revision, err := b.c.Etcd.Revision(ctx)
	if err != nil {
		return out, err
	}
	// This program sends no requests to the members meanwhile.
	begin := cluster.Mono()
	if err := b.c.Holds(ctx, b.o.idle, "agents run", func(context.Context) (bool, string) {
		return primary.Running(), "the primary's agent exited"
	}); err != nil {
		return out, err
	}
	out.Span = cluster.Mono() - begin
	after, err := b.c.Etcd.Revision(ctx)
	if err != nil {
		return out, err
	}
	out.EtcdWrites = after - revision
	for _, m := range b.c.Members {
		row := idleMember{Name: m.Name, Role: "replica"}
		if m == primary {
			row.Role = "primary"
		}
		var err1, err2 error
		row.AgentCPU, row.AgentRSS, err1 = usage(m, cluster.Agent|cluster.StandIn)
		row.FencerCPU, row.FencerRSS, err2 = usage(m, cluster.Fencers)
		if err1 != nil || err2 != nil {
			return out, fmt.Errorf("%w %w", err1, err2)
		}
		row.AgentCPU -= start[m.Name][0]
		row.FencerCPU -= start[m.Name][1]
		out.Members = append(out.Members, row)
	}
	return out, nil
}
