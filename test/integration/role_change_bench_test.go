//go:build integration && bench

package integration

import (
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestBench_RoleChange compares the recorded phases with the outage that a client sees through HAProxy. The target is a
// difference of at most 100 ms.
func TestBench_RoleChange(t *testing.T) {
	for name, mode := range map[string]cluster.Mode{"async": cluster.Asynchronous, "quorum": cluster.Quorum} {
		t.Run(name, func(t *testing.T) {
			s := newScenario(t, cluster.Options{HAProxy: true, Mode: mode})
			w := s.startWriter(cluster.WriterOptions{Hz: 200, Retry: 5 * time.Millisecond, StatementTimeout: 250 * time.Millisecond})
			for i, fault := range []string{"switchover", "power loss", "switchover", "power loss"} {
				old := s.waitStable()
				s.waitWritesOn(w, old)
				start := cluster.Mono()
				if fault == "switchover" {
					_, err := s.Pghactl("switchover", "--force")
					s.must(err)
				} else {
					s.must(old.Crash(s.ctx))
				}
				next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
				s.must(err)
				s.waitWritesOn(w, next)
				seen, r := w.Ledger.Outage(start).Length().Round(time.Millisecond), s.waitRoleChanges(i+1)
				t.Logf("%-10s client %7s, record %7s, difference %6s, ratio %.2f; %+v", fault, seen, r.Phases.Total(),
					seen-r.Phases.Total(), r.Phases.Total().Seconds()/seen.Seconds(), r.Phases)
				if !old.Running() {
					s.must(old.PowerOn(s.ctx))
				}
			}
		})
	}
}
