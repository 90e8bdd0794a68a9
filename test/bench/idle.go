package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// idle is the resource usage of an idle cluster without health checks.
type idle struct {
	Contender string        `json:"contender"`
	Mode      cluster.Mode  `json:"mode"`
	LoopWait  time.Duration `json:"loop_wait_ns"`
	// CPU is the mean CPU time per minute of a member's processes other than PostgreSQL, and PSS their memory in bytes.
	CPU time.Duration `json:"cpu_ns_per_minute"`
	PSS int64         `json:"pss_bytes"`
	// Writes is the number of writes to etcd per minute. Lease renewals are not writes.
	Writes float64 `json:"etcd_writes_per_minute"`
	// APIWrites is the number of write requests per minute if the store is the Kubernetes API, including renewals.
	APIWrites float64 `json:"-"`
}

// sample holds the counters of one cluster at one time.
type sample struct {
	cluster.Usage
	at        time.Duration
	revision  int64
	apiWrites int
}

func (b *bench) sample(ctx context.Context) (s sample, err error) {
	var all []cluster.Process
	for _, m := range b.c.Members {
		found, err := m.Processes(cluster.Node &^ cluster.Server)
		if err != nil {
			return s, err
		}
		if !m.Running() {
			return s, fmt.Errorf("the agent of %s has exited", m.Name)
		}
		all = append(all, found...)
	}
	if s.Usage, err = cluster.UsageOf(all); err != nil {
		return s, err
	}
	s.at = cluster.Mono()
	if b.c.Options.Etcd == cluster.KubernetesAPI {
		if s.apiWrites, err = b.c.Etcd.LeaseWrites(ctx); err != nil {
			return s, err
		}
	}
	s.revision, err = b.c.Etcd.Revision(ctx)
	return s, err
}

// measureIdle measures the clusters, other than those with a special ttl, all during the same span.
func measureIdle(ctx context.Context, all []*bench, span time.Duration) (out []idle, err error) {
	all = slices.DeleteFunc(slices.Clone(all), func(b *bench) bool { return b.contender != patroni && b.ttl != defaultTTL })
	// A server writes WAL up to 15 s after its last change, and Patroni publishes the position up to 10 s later.
	const settle = 30 * time.Second
	var samples [2][]sample
	for i, wait := range []time.Duration{min(settle, span), span} {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(wait):
		}
		for _, b := range all {
			s, err := b.sample(ctx)
			if err != nil {
				return nil, fmt.Errorf("could not measure the idle cost of %s: %w", b.contender, err)
			}
			samples[i] = append(samples[i], s)
		}
	}
	for i, b := range all {
		first, last, members := samples[0][i], samples[1][i], len(b.c.Members)
		minutes := (last.at - first.at).Minutes()
		out = append(out, idle{
			Contender: b.contender, Mode: b.mode, LoopWait: b.c.Options.LoopWait, PSS: last.PSS / int64(members),
			CPU:    time.Duration(float64(last.CPU-first.CPU) / minutes / float64(members)),
			Writes: float64(last.revision-first.revision) / minutes, APIWrites: float64(last.apiWrites-first.apiWrites) / minutes,
		})
	}
	return out, nil
}
