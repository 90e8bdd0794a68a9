//go:build integration && bench

package failover

import (
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestBench_RoleChange compares the recorded phases with the outage that a client sees through HAProxy. The target is a
// difference of at most 100 ms.
func TestBench_RoleChange(t *testing.T) {
	for name, mode := range map[string]cluster.Mode{"async": cluster.Asynchronous, "quorum": cluster.Quorum} {
		t.Run(name, func(t *testing.T) {
			s := harness.New(t, cluster.Options{HAProxy: true, Mode: mode})
			w := s.NewWriter(cluster.WriterOptions{Hz: 200, Retry: 5 * time.Millisecond, StatementTimeout: 250 * time.Millisecond})
			for i, fault := range []string{"switchover", "power loss", "switchover", "power loss"} {
				old := s.WaitStable()
				s.WaitWritesOn(w, old)
				start := cluster.Mono()
				if fault == "switchover" {
					_, err := s.Pghactl("switchover", "--force")
					s.Must(err)
				} else {
					s.Must(old.Crash(s.Ctx))
				}
				next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
				s.Must(err)
				s.WaitWritesOn(w, next)
				seen, r := w.Ledger.Outage(start).Length().Round(time.Millisecond), s.WaitRoleChanges(i+1)
				t.Logf("%-10s client %7s, record %7s, difference %6s, ratio %.2f; %+v", fault, seen, r.Phases.Total(),
					seen-r.Phases.Total(), r.Phases.Total().Seconds()/seen.Seconds(), r.Phases)
				if !old.Running() {
					s.Must(old.PowerOn(s.Ctx))
				}
			}
		})
	}
}
