//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestShutdown_OneOfTwoMembers stops the leader, and later the only standby. The timeouts exceed the test's own, so
// writes resume only if nothing waits for the member that has left.
func TestShutdown_OneOfTwoMembers(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, mode := range []cluster.Mode{cluster.Quorum, cluster.Asynchronous} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			s := harness.New(t, cluster.Options{
				Names: []string{"a", "b"}, Mode: mode, TTL: 4 * harness.ShortTimeout,
				DCS: map[string]any{"pgha": map[string]any{"failover_timeout": harness.ShortTimeout.Seconds()}},
			})
			leaving := s.WaitStable()
			w, witness := s.NewWriter(cluster.WriterOptions{}), s.NewWitness()
			start := cluster.Mono()
			for _, role := range []string{"leader", "standby"} {
				s.WaitStable()
				fault := cluster.Mono()
				s.Must(leaving.Stop(s.Ctx))
				s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
				s.Logf("stopping the %s blocked writes for %s", role, s.Outage(w, fault))
				s.Must(leaving.Start())
			}
			s.CheckLedger(harness.NoLoss, start, w, witness)
		})
	}
}

// TestShutdown_PrimaryWhileStandbyIsDown reboots the primary's host when no successor can commit. The poolers' pause
// outlasts the test's timeouts, and etcd needs this host for its majority.
func TestShutdown_PrimaryWhileStandbyIsDown(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true, Poolers: 1, Config: func(_ string, c map[string]any) {
		harness.PoolerSection(c)["pause_timeout"] = config.MaxPoolerPause.String()
	}})
	s.Must(s.StartPoolers(s.Ctx))
	primary := s.WaitStable()
	w, witness := s.NewWriter(cluster.WriterOptions{}), s.NewWitness()
	start := cluster.Mono()
	i := slices.Index(s.Members, primary)
	etcd := s.Etcd.Members[i]
	s.Must(s.Members[(i+1)%len(s.Members)].Crash(s.Ctx))
	s.WaitFailsafeMembers(2)

	s.Must(etcd.Terminate())
	s.Must(s.Holds(s.Ctx, 15*time.Second, "etcd runs while writes need it", func(context.Context) (bool, string) {
		running, err := etcd.Runs()
		return err == nil && running, fmt.Sprint("running: ", running, ", error: ", err)
	}))
	s.Must(primary.Stop(s.Ctx))
	if !primary.Logged("paused the poolers") {
		t.Error("the shutdown did not pause the poolers")
	}
	s.WaitEtcdExit(etcd)

	s.Must(primary.PowerOn(s.Ctx))
	s.Must(w.WaitAcks(s.Ctx, 25, harness.RecoveryTimeout))
	s.PooledExec(s.Pooled(s.Poolers[0], ""), "CREATE TABLE after_reboot ()")
	s.Must(s.Members[(i+1)%len(s.Members)].PowerOn(s.Ctx))
	s.CheckLedger(harness.NoLoss, start, w, witness)
}
