//go:build integration

package etcd

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestEtcd_Supervision runs the etcd members as separate services, as the packages do, and then under their agents, as
// the image does.
func TestEtcd_Supervision(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	first, second := s.Etcd.Members[0], s.Etcd.Members[1]
	s.Step("a stopped member stays down until it is started", func(s *harness.Scenario) {
		s.Must(first.Terminate())
		s.WaitEtcdExit(first)
		s.Must(s.Holds(s.Ctx, 4*time.Second, "etcd is not restarted by an agent", func(context.Context) (bool, string) {
			running, err := first.Runs()
			return err == nil && !running, fmt.Sprint("running: ", running, ", error: ", err)
		}))
		s.Must(first.Start(s.Ctx))
	})
	s.Step("a stop is delayed while it would break the quorum", func(s *harness.Scenario) {
		s.Must(first.Terminate())
		s.WaitEtcdExit(first)
		s.Must(second.Terminate())
		s.Must(s.Holds(s.Ctx, 4*time.Second, "the second member keeps running", func(context.Context) (bool, string) {
			running, err := second.Runs()
			return err == nil && running, fmt.Sprint("running: ", running, ", error: ", err)
		}))
		s.Must(first.Start(s.Ctx))
		s.WaitEtcdExit(second)
		s.Must(second.Start(s.Ctx))
	})
	s.Step("an agent starts and restarts the member that it manages", func(s *harness.Scenario) {
		s.Options.Env = func(string) []string { return []string{"PGHA_EMBEDDED_ETCD_MANAGED_BY=agent"} }
		for i, m := range s.Members {
			s.Must(m.Crash(s.Ctx))
			s.Must(m.Start())
			waitEtcdServes(s, i)
			s.WaitStable()
		}
		s.Must(first.Kill(s.Ctx))
		waitEtcdServes(s, 0)
	})
	s.Step("failover with members that the agents manage", func(s *harness.Scenario) {
		s.CheckQuorumFailover((*cluster.Member).Crash,
			func(m *cluster.Member, _ context.Context) error { return m.Start() })
	})
}

// waitEtcdServes waits until the ith etcd member, which the harness has not started, reports a leader.
func waitEtcdServes(s *harness.Scenario, i int) {
	s.Helper()
	endpoint := s.Etcd.Endpoints()[i]
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "etcd at "+endpoint, func(ctx context.Context) (bool, string) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		status, err := s.Etcd.Client().Status(ctx, endpoint)
		return err == nil && status.Leader != 0, fmt.Sprint(status, err)
	}))
}
