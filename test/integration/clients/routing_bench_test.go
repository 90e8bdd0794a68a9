//go:build integration && bench

package clients

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

var routingRuns = flag.Int("routing-runs", 6, "role changes of each kind in TestBench_Routing")

// TestBench_Routing measures the delay that HAProxy adds to a role change. Two clients write at the same time, one
// through HAProxy and one directly, and the delay is the difference between their first writes on the new primary. The
// target for the shipped configuration is at most 100 ms.
func TestBench_Routing(t *testing.T) {
	for _, proxy := range []struct {
		name   string
		checks cluster.ProxyChecks
		runs   int
	}{
		{"shipped", cluster.ShippedChecks, *routingRuns},
		{"polling-100ms", cluster.FastChecks, (*routingRuns + 1) / 2},
		{"polling-3s", cluster.PatroniChecks, 1},
	} {
		t.Run(proxy.name, func(t *testing.T) {
			// With synchronous replication both clients would wait for the same standby, which hides the delay.
			s := harness.New(t, cluster.Options{
				HAProxy: true, ProxyChecks: proxy.checks, Mode: cluster.Asynchronous,
				TTL: 5 * time.Second, // each failover waits for the lease
			})
			options := cluster.WriterOptions{Hz: 200, Sessions: 1, Retry: 5 * time.Millisecond, ConnectTimeout: harness.ShortTimeout}
			proxied := s.NewWriter(options)
			options.DSN = s.DirectDSN()
			direct := s.NewWriter(options)
			for _, fault := range []string{"switchover", "power loss"} {
				var added, outages []time.Duration
				for range proxy.runs {
					old, start := s.WaitStable(), cluster.Mono()
					if fault == "switchover" {
						s.Must(<-s.StartPghactl("switchover", "--force"))
					} else {
						s.Must(old.Crash(s.Ctx))
					}
					next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
					s.Must(err)
					first := func(w *cluster.Writer) time.Duration {
						s.WaitWritesOn(w, next)
						acks := w.Ledger.Acks()
						return acks[slices.IndexFunc(acks, func(a cluster.Ack) bool {
							return a.Received > start && a.Server == next.PG()
						})].Received
					}
					added = append(added, (first(proxied) - first(direct)).Round(time.Millisecond))
					outages = append(outages, direct.Ledger.Outage(start).Length().Round(time.Millisecond))
					if !old.Running() {
						s.Must(old.PowerOn(s.Ctx))
					}
				}
				t.Logf("%-10s direct outage %s; HAProxy adds %s (median), %s at most: %v", fault,
					cluster.Median(outages), cluster.Median(added), slices.Max(added), added)
			}
		})
	}
}
