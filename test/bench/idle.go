package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/test/benchreport"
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
	// ServerCPU is the same for its PostgreSQL server, including the sessions that have ended.
	ServerCPU time.Duration `json:"postgresql_cpu_ns_per_minute"`
	// Writes is the number of writes to etcd per minute. Lease renewals are not writes.
	Writes float64 `json:"etcd_writes_per_minute"`
	// APIWrites is the number of write requests per minute if the store is the Kubernetes API, including renewals.
	APIWrites float64 `json:"-"`
}

// sample holds the counters of one cluster at one time.
type sample struct {
	cluster.Usage
	server    cluster.Usage
	at        time.Duration
	revision  int64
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
		if s.Usage, err = b.usage(cluster.Node &^ cluster.Server); err == nil {
			s.server, err = b.usage(cluster.Server)
		}
		return err == nil, fmt.Sprint(err)
	}); err != nil {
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

// idleSettle is how long a new cluster needs to become idle. A server writes WAL up to 15 s after its last change, and
// Patroni publishes the position up to 10 s later.
const idleSettle = 30 * time.Second

// measureIdle measures new clusters of all contenders, with the same loop_wait.
func (s *session) measureIdle(ctx context.Context) error {
	if !s.fits(idleSettle + s.o.idle) {
		return errBudget
	}
	setups := s.setups(row{Mode: cluster.Quorum, TTL: defaultTTL})
	for i := range setups {
		setups[i].loopWait = defaultLoopWait
	}
	return s.withClusters(ctx, setups, func(all []*bench) (err error) {
		if s.Idle, err = measureIdle(ctx, all, s.o.idle); err != nil {
			return err
		}
		s.IdleSpan, s.IdleAt = s.o.idle, time.Now().UTC()
		return benchreport.Save(s.path, s.result)
	})
}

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
			Contender: b.contender, Mode: b.mode, LoopWait: b.c.Options.LoopWait, PSS: last.PSS / int64(members),
			CPU:       time.Duration(float64(last.CPU-first.CPU) / minutes / float64(members)),
			ServerCPU: time.Duration(float64(last.server.CPU-first.server.CPU) / minutes / float64(members)),
			Writes:    float64(last.revision-first.revision) / minutes, APIWrites: float64(last.apiWrites-first.apiWrites) / minutes,
		})
	}
	return out, nil
}
