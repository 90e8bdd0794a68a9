package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// bench is one cluster under measurement.
type bench struct {
	setup
	c *cluster.Cluster
	o options
	// resumeProxy is set while HAProxy is suspended.
	resumeProxy func() error
	failed      bool
	// rate is pgbench's transactions per second in a busy row.
	rate int
	// tls is set if clients and standbys must use TLS.
	tls bool
}

// clientDSN returns the connection string of a measuring client.
func (b *bench) clientDSN(dsn string) string {
	if b.tls {
		return strings.Replace(dsn, b.c.SSLParameters(), "sslmode=require", 1)
	}
	return strings.Replace(dsn, b.c.SSLParameters(), "sslmode=disable", 1)
}

// suspendProxy stops the health checks, which would take CPU time from the cluster that is being measured.
func (b *bench) suspendProxy() (err error) {
	b.resumeProxy, err = b.c.Proxy.Suspend()
	return err
}

// ready waits until every standby streams and could replace the primary, and returns the primary.
func (b *bench) ready(ctx context.Context) (*cluster.Member, error) {
	primary, err := b.c.WaitReady(ctx, 2*time.Minute)
	if err == nil {
		err = b.waitPublished(ctx)
	}
	if err == nil {
		err = b.waitReplication(ctx, primary)
	}
	return primary, err
}

// waitReplication waits until PostgreSQL confirms what the report states: quorum commit and TLS for every standby.
func (b *bench) waitReplication(ctx context.Context, primary *cluster.Member) error {
	query := fmt.Sprintf("SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) "+
		"WHERE (ssl OR %t) AND (sync_state = 'quorum' OR %t)", !b.tls, b.mode != cluster.Quorum)
	return b.c.WaitFor(ctx, time.Minute, "the standbys to replicate as configured", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, query)
		return n == strconv.Itoa(len(b.c.Members)-1), fmt.Sprint(n, " standbys; error: ", err)
	})
}

// prepare waits until a new cluster is ready.
func (b *bench) prepare(ctx context.Context) error {
	_, err := b.ready(ctx)
	return err
}

// once injects a fault while both clients write. number counts the earlier runs of the row.
func (b *bench) once(ctx context.Context, f fault, number int) (out outcome, err error) {
	if b.resumeProxy != nil {
		if err := b.resumeProxy(); err != nil {
			return out, err
		}
	}
	defer func() { err = errors.Join(err, b.suspendProxy()) }()
	old, err := b.ready(ctx)
	if err != nil {
		return out, err
	}
	if _, err := old.SQL(ctx, "DROP TABLE IF EXISTS ledger"); err != nil {
		return out, err
	}
	var writers []*cluster.Writer
	for _, options := range []cluster.WriterOptions{{DSN: b.c.ProxyDSN()}, {DSN: b.c.DirectDSN(), Retry: cluster.MultiHostRetry}} {
		options.DSN, options.Hz, options.FixedTimeout = b.clientDSN(options.DSN), b.o.hz, f.stalls
		if b.busy { // a login competes with those of pgbench, and can take longer than the default timeout
			options.ConnectTimeout = 2 * time.Second
		}
		w, err := b.c.StartWriter(ctx, options)
		if err != nil {
			return out, err
		}
		defer w.Stop()
		writers = append(writers, w)
	}
	var at, until time.Duration
	if b.busy {
		at, until, err = b.disturbBusy(ctx, f, old, writers, number, &out)
	} else {
		at, until, err = b.disturb(ctx, f, old, writers, number)
	}
	if err == nil || f.stalls { // processes on a stalled disk could not be killed
		err = errors.Join(err, f.heal(ctx, b.c, old))
	}
	if err != nil {
		return out, err
	}
	primary, err := b.c.WaitHealthy(ctx, len(b.c.Members)-1, 2*time.Minute)
	if err != nil {
		return out, err
	}
	for _, w := range writers {
		report := w.Stop()
		lost, err := b.c.Verify(ctx, primary, w.Ledger)
		if err != nil {
			return out, err
		}
		out.Lost, out.Acked = out.Lost+len(lost), out.Acked+report.Acks
		out.Overlaps += len(report.Certain()) + len(report.Forks)
	}
	outage := func(w *cluster.Writer) time.Duration {
		gap := cluster.Outage(w.Ledger.Acks(), at, until)
		if f.stalls && gap.Open {
			return never
		}
		return gap.Length()
	}
	out.Proxy, out.Direct = outage(writers[0]), outage(writers[1])
	if b.busy {
		return out, b.settle(ctx)
	}
	return out, nil
}

// disturb injects a fault and waits until the clients write again. It returns the start and the end of that period.
func (b *bench) disturb(
	ctx context.Context, f fault, old *cluster.Member, writers []*cluster.Writer, number int,
) (at, until time.Duration, err error) {
	// The delay varies by up to a second between runs, so that the faults do not hit the same point of a polling loop.
	if err := writers[0].WaitAcks(ctx, b.o.hz/2+number*38%100*b.o.hz/100, 20*time.Second); err != nil {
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
// restarts the server, and on another server if it moves the primary. After a stall it waits at most stallLimit.
func (b *bench) waitResumed(ctx context.Context, f fault, old *cluster.Member, writers []*cluster.Writer, at time.Duration) error {
	return b.c.WaitFor(ctx, time.Minute, "writes to resume", func(context.Context) (bool, string) {
		if f.stalls && cluster.Mono()-at > stallLimit {
			return true, ""
		}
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
