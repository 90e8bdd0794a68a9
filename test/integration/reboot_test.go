//go:build integration

package integration

import (
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestShutdown_OneOfTwoMembers stops the leader, and later the only standby. The timeouts exceed the test's own, so
// writes resume only if nothing waits for the member that has left.
func TestShutdown_OneOfTwoMembers(t *testing.T) {
	t.Parallel()
	for _, mode := range []cluster.Mode{cluster.Quorum, cluster.Asynchronous} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			s := newScenario(t, cluster.Options{
				Names: []string{"a", "b"}, Mode: mode, TTL: 4 * shortTimeout,
				DCS: map[string]any{"pgha": map[string]any{"failover_timeout": shortTimeout.Seconds()}},
			})
			leaving := s.waitStable()
			w, witness := s.startWriter(cluster.WriterOptions{}), s.startWitness()
			start := cluster.Mono()
			for _, role := range []string{"leader", "standby"} {
				s.waitStable()
				fault := cluster.Mono()
				s.must(leaving.Stop(s.ctx))
				s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
				s.Logf("stopping the %s blocked writes for %s", role, s.outage(w, fault))
				s.must(leaving.Start())
			}
			s.verify(noLoss, start, w, witness)
		})
	}
}
