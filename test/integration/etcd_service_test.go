//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestEtcd_Supervision runs the etcd members as separate services, as the packages do, and then under their agents, as
// the image does.
func TestEtcd_Supervision(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	first, second := s.Etcd.Members[0], s.Etcd.Members[1]
	s.step("a stopped member stays down until it is started", func(s *scenario) {
		s.must(first.Terminate())
		s.waitEtcdExit(first)
		s.must(s.Holds(s.ctx, 4*time.Second, "etcd is not restarted by an agent", func(context.Context) (bool, string) {
			running, err := first.Runs()
			return err == nil && !running, fmt.Sprint("running: ", running, ", error: ", err)
		}))
		s.must(first.Start(s.ctx))
	})
	s.step("a stop is delayed while it would break the quorum", func(s *scenario) {
		s.must(first.Terminate())
		s.waitEtcdExit(first)
		s.must(second.Terminate())
		s.must(s.Holds(s.ctx, 4*time.Second, "the second member keeps running", func(context.Context) (bool, string) {
			running, err := second.Runs()
			return err == nil && running, fmt.Sprint("running: ", running, ", error: ", err)
		}))
		s.must(first.Start(s.ctx))
		s.waitEtcdExit(second)
		s.must(second.Start(s.ctx))
	})
	s.step("an agent starts and restarts the member that it manages", func(s *scenario) {
		s.Options.Env = func(string) []string { return []string{"PGHA_EMBEDDED_ETCD_MANAGED_BY=agent"} }
		for i, m := range s.Members {
			s.must(m.Crash(s.ctx))
			s.must(m.Start())
			s.waitEtcdServes(i)
			s.waitStable()
		}
		s.must(first.Kill(s.ctx))
		s.waitEtcdServes(0)
	})
	s.step("failover with members that the agents manage", func(s *scenario) {
		s.checkQuorumFailover((*cluster.Member).Crash,
			func(m *cluster.Member, _ context.Context) error { return m.Start() })
	})
}

func (s *scenario) waitEtcdExit(e *cluster.EtcdMember) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the exit of etcd member "+e.Name, func(context.Context) (bool, string) {
		running, err := e.Runs()
		return err == nil && !running, fmt.Sprint("running: ", running, ", error: ", err)
	}))
}

// waitEtcdServes waits until the ith etcd member, which the harness has not started, reports a leader.
func (s *scenario) waitEtcdServes(i int) {
	s.Helper()
	endpoint := s.Etcd.Endpoints()[i]
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "etcd at "+endpoint, func(ctx context.Context) (bool, string) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		status, err := s.Etcd.Client().Status(ctx, endpoint)
		return err == nil && status.Leader != 0, fmt.Sprint(status, err)
	}))
}
