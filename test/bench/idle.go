package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// idle is the resource usage of an idle cluster without health checks.
type idle struct {
	Contender string
	// CPU is the mean CPU time per minute of a member's processes other than PostgreSQL, and PSS their memory in bytes.
	CPU time.Duration
	PSS int64
	// APIWrites is the number of write requests per minute if the store is the Kubernetes API, including renewals.
	APIWrites float64
}

// sample holds the counters of one cluster at one time.
type sample struct {
	cluster.Usage
	at        time.Duration
	apiWrites int
}

// usage returns the usage of some processes of all members. The CPU time includes their children that have exited.
func (b *bench) usage(kinds cluster.Kind) (total cluster.Usage, err error) {
	var all []cluster.Process
	for _, m := range b.c.Members {
		found, err := m.Processes(kinds)
		if err != nil {
			return total, err
		}
		if !m.Running() {
			return total, fmt.Errorf("the agent of %s has exited", m.Name)
		}
		all = append(all, found...)
	}
	total, err = cluster.UsageOf(all)
	for _, p := range all {
		exited, readErr := p.ChildrenCPU()
		total.CPU, err = total.CPU+exited, errors.Join(err, readErr)
	}
	return total, err
}

func (b *bench) sample(ctx context.Context) (s sample, err error) {
	// An attempt fails if a process exits meanwhile.
	if err := b.c.WaitFor(ctx, 10*time.Second, "the usage of all processes", func(context.Context) (bool, string) {
		s.Usage, err = b.usage(cluster.Node &^ cluster.Server)
		return err == nil, fmt.Sprint(err)
	}); err != nil {
		return s, err
	}
	s.at = cluster.Mono()
	if b.c.Options.Etcd == cluster.KubernetesAPI {
		s.apiWrites, err = b.c.Etcd.LeaseWrites(ctx)
	}
	return s, err
}

// idleSettle is how long a new cluster needs to become idle. A server writes WAL up to 15 s after its last change, and
// Patroni publishes the position up to 10 s later.
const idleSettle = 30 * time.Second

// measureIdle measures all clusters during the same span.
func measureIdle(ctx context.Context, all []*bench, span time.Duration) (out []idle, err error) {
	var samples [2][]sample
	for i, wait := range []time.Duration{min(idleSettle, span), span} {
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
			Contender: b.contender, PSS: last.PSS / int64(members),
			CPU:       time.Duration(float64(last.CPU-first.CPU) / minutes / float64(members)),
			APIWrites: float64(last.apiWrites-first.apiWrites) / minutes,
		})
	}
	return out, nil
}
