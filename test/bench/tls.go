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

// compareTLS measures a switchover and a quorum failover in two clusters that differ only in pgha.tls. The runs
// alternate, so that both clusters see the same load on the machine.
func compareTLS(ctx context.Context, o options) (err error) {
	var pair []*bench
	for _, secure := range []bool{false, true} {
		options := cluster.Options{
			Scope: "bench", Network: cluster.Namespaces, HAProxy: true, Etcd: cluster.EtcdSeparate, EtcdMembers: o.etcd,
			TLS: secure, TTL: defaultTTL, LoopWait: 3 * time.Second, RetryTimeout: 3 * time.Second,
		}
		if err := options.SetMode(cluster.Quorum); err != nil {
			return err
		}
		c, startErr := cluster.Start(ctx, options)
		if startErr != nil {
			return startErr
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		pair = append(pair, &bench{c: c, o: o, setup: setup{pgha, cluster.Quorum, defaultTTL}})
	}
	fmt.Printf("%-11s %5s %18s %15s %6s\n", "fault", "runs", "without TLS (ms)", "with TLS (ms)", "ratio")
	for _, f := range faultTable() {
		if !slices.Contains([]string{"switchover", "node"}, f.name) {
			continue
		}
		var runs [2]series
		for run := range o.runs {
			for i, b := range pair {
				if err := b.once(ctx, f, &runs[i]); err != nil {
					return fmt.Errorf("%s, TLS %t, run %d: %w", f.name, b.c.Options.TLS, run+1, err)
				}
				if s := runs[i]; s.Lost+s.Overlaps > 0 {
					return fmt.Errorf("%s, TLS %t: %d rows lost, %d overlaps", f.name, b.c.Options.TLS, s.Lost, s.Overlaps)
				}
			}
			fmt.Fprintf(os.Stderr, "%s %d/%d: without TLS %d ms, with TLS %d ms\n", f.name, run+1, o.runs,
				runs[0].Direct[run].Milliseconds(), runs[1].Direct[run].Milliseconds())
		}
		plain, secure := cluster.Median(runs[0].Direct), cluster.Median(runs[1].Direct)
		fmt.Printf("%-11s %5d %18d %15d %6.2f\n", f.name, o.runs, plain.Milliseconds(), secure.Milliseconds(),
			float64(secure)/float64(plain))
	}
	return nil
}
