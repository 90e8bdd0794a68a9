package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// series holds the runs of one row for one contender.
type series struct {
	Contender string `json:"contender"`
	Row       row    `json:"row"`
	// Direct and Proxy hold the outage of each run for the two clients.
	Direct []time.Duration `json:"direct_ns"`
	Proxy  []time.Duration `json:"haproxy_ns"`
	// TPS holds pgbench's transactions per second before each fault, and Reconnect the time from its first error until
	// all its sessions were open again. Both are empty without -busy.
	TPS       []float64       `json:"pgbench_tps,omitempty"`
	Reconnect []time.Duration `json:"pgbench_reconnect_ns,omitempty"`
	// Lost counts the lost rows of all runs, out of Acked.
	Lost  int `json:"lost"`
	Acked int `json:"acked"`
	// Overlaps counts violations of the single-writer guarantee in all runs.
	Overlaps int `json:"overlaps"`
	// Failure is the error of a run that did not complete.
	Failure string `json:"failure,omitempty"`

	bench *bench
	took  time.Duration // by the last run
}

// bench is one cluster under measurement.
type bench struct {
	setup
	c *cluster.Cluster
	o options
	// resumeProxy is set while HAProxy is suspended.
	resumeProxy func() error
	failed      bool
	// rate is pgbench's transactions per second, with -busy.
	rate int
}

// suspendProxy stops the health checks, which would take CPU time from the cluster that is being measured.
func (b *bench) suspendProxy() (err error) {
	b.resumeProxy, err = b.c.Proxy.Suspend()
	return err
}

// ready waits until every standby streams and could replace the primary, and returns the primary.
func (b *bench) ready(ctx context.Context) (*cluster.Member, error) {
	primary, err := b.c.WaitHealthy(ctx, len(b.c.Members)-1, 2*time.Minute)
	if err == nil {
		err = b.c.WaitSynchronous(ctx, primary, time.Minute)
	}
	if err == nil {
		err = b.waitPublished(ctx)
	}
	return primary, err
}

// prepare waits until a new cluster is ready.
func (b *bench) prepare(ctx context.Context) error {
	_, err := b.ready(ctx)
	return err
}

// once injects a fault while both clients write, and adds the results to s.
func (b *bench) once(ctx context.Context, f fault, s *series) (err error) {
	if b.resumeProxy != nil {
		if err := b.resumeProxy(); err != nil {
			return err
		}
	}
	defer func() { err = errors.Join(err, b.suspendProxy()) }()
	old, err := b.ready(ctx)
	if err != nil {
		return err
	}
	if _, err := old.SQL(ctx, "DROP TABLE IF EXISTS ledger"); err != nil {
		return err
	}
	var writers []*cluster.Writer
	for _, dsn := range []string{b.c.ProxyDSN(), b.c.DirectDSN()} {
		options := cluster.WriterOptions{DSN: dsn, Hz: b.o.hz}
		if b.o.busy { // a login competes with those of pgbench, and can take longer than the default timeout
			options.ConnectTimeout = 2 * time.Second
		}
		w, err := b.c.StartWriter(ctx, options)
		if err != nil {
			return err
		}
		defer w.Stop()
		writers = append(writers, w)
	}
	disturb := b.disturb
	if b.o.busy {
		disturb = b.disturbBusy
	}
	at, until, err := disturb(ctx, f, old, writers, s)
	if err != nil {
		return err
	}
	if err := f.heal(ctx, b.c, old); err != nil {
		return err
	}
	primary, err := b.c.WaitHealthy(ctx, len(b.c.Members)-1, 2*time.Minute)
	if err != nil {
		return err
	}
	for _, w := range writers {
		report := w.Stop()
		lost, err := b.c.Verify(ctx, primary, w.Ledger)
		if err != nil {
			return err
		}
		s.Lost, s.Acked, s.Overlaps = s.Lost+len(lost), s.Acked+report.Acks, s.Overlaps+len(report.Certain())+len(report.Forks)
	}
	s.Proxy = append(s.Proxy, cluster.Outage(writers[0].Ledger.Acks(), at, until).Length())
	s.Direct = append(s.Direct, cluster.Outage(writers[1].Ledger.Acks(), at, until).Length())
	if b.o.busy {
		return b.settle(ctx)
	}
	return nil
}

// disturb injects a fault and waits until the clients write again. It returns the start and the end of that period.
func (b *bench) disturb(
	ctx context.Context, f fault, old *cluster.Member, writers []*cluster.Writer, s *series,
) (at, until time.Duration, err error) {
	// The delay varies by up to a second between runs, so that the faults do not hit the same point of a polling loop.
	if err := writers[0].WaitAcks(ctx, b.o.hz/2+len(s.Direct)*38%100*b.o.hz/100, 20*time.Second); err != nil {
		return 0, 0, err
	}
	at = cluster.Mono()
	if err := f.inject(ctx, b.c, old); err != nil {
		return 0, 0, err
	}
	if err := b.waitResumed(ctx, f, old, writers, at); err != nil {
		return 0, 0, err
	}
	if rest := time.Duration(f.lasts)*b.ttl - (cluster.Mono() - at); rest > 0 {
		if err := b.c.Holds(ctx, rest, f.name, func(context.Context) (bool, string) { return true, "" }); err != nil {
			return 0, 0, err
		}
	}
	return at, cluster.Mono(), nil
}

// waitResumed waits until every client has written for half a second after the fault: in new sessions if the fault
// restarts the server, and on another server if it moves the primary.
func (b *bench) waitResumed(ctx context.Context, f fault, old *cluster.Member, writers []*cluster.Writer, at time.Duration) error {
	return b.c.WaitFor(ctx, time.Minute, "writes to resume", func(context.Context) (bool, string) {
		for _, w := range writers {
			after, earlier := 0, map[int64]bool{}
			for _, a := range w.Ledger.Acks() {
				if a.Sent <= at {
					earlier[int64(a.PID)] = true
				} else if (!f.moves || a.Server != old.PG()) && (!f.restarts || !earlier[int64(a.PID)]) {
					after++
				}
			}
			if after < b.o.hz/2 {
				return false, fmt.Sprintf("%d writes acknowledged after the fault", after)
			}
		}
		return true, ""
	})
}

// waitPublished waits until every member key reports a running server. Patroni updates its key once per loop_wait, and
// does not accept a member as a candidate before that.
func (b *bench) waitPublished(ctx context.Context) error {
	running := regexp.MustCompile(`"state": ?"running"`)
	return b.c.WaitFor(ctx, time.Minute, "all members to publish their state", func(ctx context.Context) (bool, string) {
		for _, m := range b.c.Members {
			if value, err := b.c.Get(ctx, "members/"+m.Name); err != nil || !running.MatchString(value) {
				return false, fmt.Sprint(m.Name, ": ", value, err)
			}
		}
		return true, ""
	})
}
