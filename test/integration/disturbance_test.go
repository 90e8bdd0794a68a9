//go:build integration

package integration

import (
	"context"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// With one host down, failsafe mode cannot extend the lease, so the embedded etcd must return right after the network.
func TestDisturbance_EmbeddedEtcdReturnsWithinLease(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	primary := s.waitStable()
	session := s.proxySession(s.Proxy.PrimaryAddress(), primary)
	defer session.Close(s.ctx)

	down, standby := s.Others(primary)[0], s.Others(primary)[1]
	s.must(down.Pause(s.ctx))
	_, err := standby.PauseFor(s.ctx, 15*time.Second)
	s.must(err)
	// Removing a voter needs a write to etcd under the leader lease.
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the removal of the lost voter", func(ctx context.Context) (bool, string) {
		var names string
		s.must(session.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names))
		return names == "ANY 1 ("+standby.Name+")", names
	}))
	s.pooledExec(session, "CREATE TABLE survived ()")
	s.must(down.Resume(s.ctx))
	if s.waitStable() != primary {
		s.Fatal("the primary has changed")
	}
}
