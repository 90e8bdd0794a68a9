//go:build integration && interop

package interop

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPatroni_RollingMigration migrates a cluster to pgha and back, one member at a time, under write load and with the
// unchanged Patroni configuration.
func TestPatroni_RollingMigration(t *testing.T) {
	s, patroni := newPatroniScenario(t, cluster.Options{})
	agent := s.Options.Agent
	s.Step("migrate the replicas one by one", func(s *harness.Scenario) {
		primary := s.WaitStable()
		w := s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		for _, m := range s.Others(primary) {
			restartUnder(s, m, agent)
		}
		s.CheckSameServer(w, fault)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	var last *cluster.Member
	s.Step("switchover from Patroni to pgha does not wait for the lease", func(s *harness.Scenario) {
		last = s.WaitStable()
		s.SwitchTo(s.Others(last)[0])
	})
	s.Step("switchover to Patroni and back without a named candidate", func(s *harness.Scenario) {
		s.SwitchTo(last)
		s.SwitchTo(nil)
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the request to be cleared", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "failover")
			return err == nil && !strings.Contains(text, last.Name), fmt.Sprint(text, err)
		}))
	})
	s.Step("migrate the last member, then fail over between pgha members", func(s *harness.Scenario) {
		restartUnder(s, last, agent)
		old := s.WaitStable()
		w := s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.Must(old.Crash(s.Ctx))
		successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.WaitWritesOn(w, successor)
		s.Outage(w, fault)
		s.Must(old.PowerOn(s.Ctx))
		s.CheckLedger(harness.TailLoss, fault, w, nil)
	})
	s.Step("migrate back to Patroni", func(s *harness.Scenario) {
		primary := s.WaitStable()
		for _, m := range s.Others(primary) {
			restartUnder(s, m, patroni)
		}
		s.SwitchTo(s.Others(primary)[0])
		restartUnder(s, primary, patroni)
	})
}

// restartUnder stops a member, including PostgreSQL, and starts it under the given manager.
func restartUnder(s *harness.Scenario, m *cluster.Member, program string) {
	s.Helper()
	s.Must(m.Stop(s.Ctx))
	s.Must(m.Install(program))
	s.Must(m.Start())
	s.WaitStable()
}

// TestPatroni_MixedClusterSurvivesEtcdOutage checks that, in failsafe mode, a Patroni leader keeps its role with
// confirmations from pgha members, and the reverse.
func TestPatroni_MixedClusterSurvivesEtcdOutage(t *testing.T) {
	s, _ := newPatroniScenario(t, cluster.Options{DCS: map[string]any{"failsafe_mode": true}})
	s.WaitStable()
	restartUnder(s, s.Member("c"), s.Options.Agent)
	for _, leader := range []*cluster.Member{s.Member("a"), s.Member("c")} {
		s.Step(leader.Name+" is the leader", func(s *harness.Scenario) {
			if s.WaitStable() != leader {
				s.SwitchTo(leader)
			}
			s.WaitStable()
			s.WaitFailsafeMembers(len(s.Members))
			w := s.NewWriter(cluster.WriterOptions{})
			fault := cluster.Mono()
			_, err := s.Etcd.KillMajority(s.Ctx)
			s.Must(err)
			s.CheckUndisturbed(w, leader, fault, 2*s.Options.TTL)
			s.Must(s.Etcd.Restore(s.Ctx))
			s.CheckUndisturbed(w, leader, fault, s.Options.TTL)
			s.CheckLedger(harness.NoLoss, fault, w, nil)
		})
	}
}
