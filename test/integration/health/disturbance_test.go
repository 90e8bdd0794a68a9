//go:build integration

package health

import (
	"context"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// With one host down, failsafe mode cannot extend the lease, so the embedded etcd must return right after the network.
func TestDisturbance_EmbeddedEtcdReturnsWithinLease(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	primary := s.WaitStable()
	session := s.ProxySession(s.Proxy.PrimaryAddress(), primary)
	defer session.Close(s.Ctx)

	down, standby := s.Others(primary)[0], s.Others(primary)[1]
	s.Must(down.Pause(s.Ctx))
	_, err := standby.PauseFor(s.Ctx, 15*time.Second)
	s.Must(err)
	// Removing a voter needs a write to etcd under the leader lease.
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the removal of the lost voter", func(ctx context.Context) (bool, string) {
		var names string
		s.Must(session.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names))
		return names == "ANY 1 ("+standby.Name+")", names
	}))
	s.PooledExec(session, "CREATE TABLE survived ()")
	s.Must(down.Resume(s.Ctx))
	if s.WaitStable() != primary {
		s.Fatal("the primary has changed")
	}
}
