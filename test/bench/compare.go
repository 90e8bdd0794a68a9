package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// variant is one of several clusters that differ in one respect.
type variant struct {
	name  string
	tls   bool
	store cluster.EtcdKind
}

func tlsVariants() []variant {
	return []variant{{"without TLS", false, cluster.EtcdSeparate}, {"with TLS", true, cluster.EtcdSeparate}}
}

func storeVariants() []variant {
	return []variant{
		{"etcd", false, cluster.EtcdExternal},
		{"Kubernetes", false, cluster.KubernetesAPI},
		{"ZooKeeper", false, cluster.ZooKeeper},
	}
}

func (v variant) start(ctx context.Context, o options) (*bench, error) {
	options := cluster.Options{
		Scope: "bench", Network: cluster.Namespaces, HAProxy: true, Etcd: v.store, EtcdMembers: o.etcd,
		NoTLS: !v.tls, NoFailoverBackoff: true, Config: usePasswordLogins,
		Parameters: map[string]any{"autovacuum": "off"}, // a cluster that writes WAL is not idle
	}
	c, err := cluster.Start(ctx, options)
	return &bench{c: c, o: o, setup: setup{contender: v.name, mode: cluster.Quorum, ttl: defaultTTL}}, err
}

// compare measures a switchover and a quorum failover in each variant, relative to the first. The runs alternate, so
// that all clusters see the same load on the machine.
func compare(ctx context.Context, o options, variants []variant) (err error) {
	var all []*bench
	for _, v := range variants {
		b, startErr := v.start(ctx, o)
		if startErr != nil {
			return startErr
		}
		defer func() {
			b.c.Options.KeepDir = err != nil
			err = errors.Join(err, b.c.Close())
		}()
		if err := errors.Join(b.prepare(ctx), b.suspendProxy()); err != nil {
			return err
		}
		all = append(all, b)
	}
	if o.stores && o.idle > 0 {
		if err := compareIdle(ctx, all, o.idle); err != nil {
			return err
		}
	}
	fmt.Printf("%-11s %-12s %5s %12s %6s\n", "fault", "variant", "runs", "median (ms)", "ratio")
	for _, f := range faultTable() {
		if !slices.Contains([]string{"switchover", "node"}, f.name) {
			continue
		}
		runs := make([][]time.Duration, len(all))
		for run := range o.runs {
			for n := range all {
				i := (run + n) % len(all) // a run can overlap the previous cluster's checkpoint, so the order rotates
				b := all[i]
				out, err := b.once(ctx, f, run)
				if err := errors.Join(err, out.violation(b.mode)); err != nil {
					return fmt.Errorf("%s, %s, run %d: %w", f.name, b.contender, run+1, err)
				}
				runs[i] = append(runs[i], out.Direct)
				fmt.Fprintf(os.Stderr, "%s %d/%d, %s: %d ms\n", f.name, run+1, o.runs, b.contender, out.Direct.Milliseconds())
			}
		}
		for i, b := range all {
			median := cluster.Median(runs[i])
			fmt.Printf("%-11s %-12s %5d %12d %6.2f\n", f.name, b.contender, o.runs, median.Milliseconds(),
				float64(median)/float64(cluster.Median(runs[0])))
		}
	}
	return nil
}

// compareIdle prints the cost of a member in each idle cluster, and the number of write requests that the API server
// has counted.
func compareIdle(ctx context.Context, all []*bench, span time.Duration) error {
	costs, err := measureIdle(ctx, all, span)
	if err != nil {
		return err
	}
	fmt.Printf("%-12s %22s %10s\n", "variant", "idle CPU (ms a minute)", "PSS (MiB)")
	for _, cost := range costs {
		fmt.Printf("%-12s %22d %10.1f\n", cost.Contender, cost.CPU.Milliseconds(), float64(cost.PSS)/(1<<20))
	}
	for _, cost := range costs {
		if cost.APIWrites > 0 {
			fmt.Printf("write requests to the Kubernetes API, including conflicts: %.1f a minute\n", cost.APIWrites)
			return nil
		}
	}
	return errors.New("could not find the writes of the Lease in the API server's metrics")
}
