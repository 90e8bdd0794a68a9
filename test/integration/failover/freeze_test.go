//go:build integration

package failover

import (
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// With pgha.stall_timeout turned off, there is no automatic failover from a hung server, but an operator can recover from it.
func TestHungServer_RequiresOperator(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.Step("manual failover", failoverFromHungServer(harness.NoLoss))
	s.Step("manual restart", restartHungServer)
	s.DisableSynchronousMode(s.WaitStable())
	s.Step("manual failover in asynchronous mode", failoverFromHungServer(harness.TailLoss))
}
