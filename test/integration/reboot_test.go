//go:build integration

package integration

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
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

// TestShutdown_PrimaryWhileStandbyIsDown reboots the primary's host when no successor can commit. The poolers' pause
// outlasts the test's timeouts, and etcd needs this host for its majority.
func TestShutdown_PrimaryWhileStandbyIsDown(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true, Poolers: 1, Config: func(_ string, c map[string]any) {
		poolerSection(c)["pause_timeout"] = config.MaxPoolerPause.String()
	}})
	s.must(s.StartPoolers(s.ctx))
	primary := s.waitStable()
	w, witness := s.startWriter(cluster.WriterOptions{}), s.startWitness()
	start := cluster.Mono()
	i := slices.Index(s.Members, primary)
	etcd := s.Etcd.Members[i]
	s.must(s.Members[(i+1)%len(s.Members)].Crash(s.ctx))
	s.waitFailsafeMembers(2)

	s.must(etcd.Terminate())
	s.must(s.Holds(s.ctx, 15*time.Second, "etcd runs while writes need it", func(context.Context) (bool, string) {
		running, err := etcd.Runs()
		return err == nil && running, fmt.Sprint("running: ", running, ", error: ", err)
	}))
	s.must(primary.Stop(s.ctx))
	if !primary.Logged("paused the poolers") {
		t.Error("the shutdown did not pause the poolers")
	}
	s.waitEtcdExit(etcd)

	s.must(primary.PowerOn(s.ctx))
	s.must(w.WaitAcks(s.ctx, 25, recoveryTimeout))
	s.pooledExec(s.pooled(s.Poolers[0], ""), "CREATE TABLE after_reboot ()")
	s.must(s.Members[(i+1)%len(s.Members)].PowerOn(s.ctx))
	s.verify(noLoss, start, w, witness)
}
