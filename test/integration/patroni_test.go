//go:build integration && interop

package integration

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestPatroni_RollingMigration migrates a cluster to pgha and back, one member at a time, under write load and with the
// unchanged Patroni configuration.
func TestPatroni_RollingMigration(t *testing.T) {
	s, patroni := newPatroniScenario(t, cluster.Options{})
	agent := s.Options.Agent
	s.step("migrate the replicas one by one", func(s *scenario) {
		primary := s.waitStable()
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		for _, m := range s.Others(primary) {
			s.restartUnder(m, agent)
		}
		s.checkSameServer(w, fault)
		s.verify(noLoss, fault, w, nil)
	})
	var last *cluster.Member
	s.step("switchover from Patroni to pgha does not wait for the lease", func(s *scenario) {
		last = s.waitStable()
		s.switchTo(s.Others(last)[0])
	})
	s.step("switchover to Patroni and back without a named candidate", func(s *scenario) {
		s.switchTo(last)
		s.switchTo(nil)
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the request to be cleared", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "failover")
			return err == nil && !strings.Contains(text, last.Name), fmt.Sprint(text, err)
		}))
	})
	s.step("migrate the last member, then fail over between pgha members", func(s *scenario) {
		s.restartUnder(last, agent)
		old := s.waitStable()
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.must(old.Crash(s.ctx))
		successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.waitWritesOn(w, successor)
		s.outage(w, fault)
		s.must(old.PowerOn(s.ctx))
		s.verify(tailLoss, fault, w, nil)
	})
	s.step("migrate back to Patroni", func(s *scenario) {
		primary := s.waitStable()
		for _, m := range s.Others(primary) {
			s.restartUnder(m, patroni)
		}
		s.switchTo(s.Others(primary)[0])
		s.restartUnder(primary, patroni)
	})
}

// restartUnder stops a member, including PostgreSQL, and starts it under the given manager.
func (s *scenario) restartUnder(m *cluster.Member, program string) {
	s.Helper()
	s.must(m.Stop(s.ctx))
	s.must(m.Install(program))
	s.must(m.Start())
	s.waitStable()
}

// switchTo performs a switchover under write load, through the REST API that Patroni and pgha share. If candidate is
// nil, the leader chooses one.
func (s *scenario) switchTo(candidate *cluster.Member) {
	s.Helper()
	old := s.waitStable()
	w := s.startWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	request := map[string]any{"leader": old.Name}
	if candidate != nil {
		request["candidate"] = candidate.Name
		s.waitPublishedRunning(candidate)
	}
	s.post("/switchover", request, http.StatusOK, "witched over")
	successor, err := s.WaitPrimary(s.ctx, recoveryTimeout, old)
	s.must(err)
	if candidate == nil {
		candidate = successor
	}
	s.waitWritesOn(w, candidate)
	// Waiting for a Patroni lease to expire would take longer than the TTL.
	if got := s.outage(w, fault); got > s.Options.TTL {
		s.Errorf("writes were blocked for %s with a TTL of %s: the switchover waited for the lease to expire", got,
			s.Options.TTL)
	}
	s.verify(noLoss, fault, w, nil)
}

// waitPublishedRunning waits until the member key reports the state running. Patroni updates the key in its next loop
// and is rejected as a candidate until then.
func (s *scenario) waitPublishedRunning(m *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to publish the state running", func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "members/"+m.Name)
		return err == nil && regexp.MustCompile(`"state": ?"running"`).MatchString(text), fmt.Sprint(text, err)
	}))
}

// TestPatroni_MixedClusterSurvivesEtcdOutage checks that, in failsafe mode, a Patroni leader keeps its role with
// confirmations from pgha members, and the reverse.
func TestPatroni_MixedClusterSurvivesEtcdOutage(t *testing.T) {
	s, _ := newPatroniScenario(t, cluster.Options{DCS: map[string]any{"failsafe_mode": true}})
	s.waitStable()
	s.restartUnder(s.Member("c"), s.Options.Agent)
	for _, leader := range []*cluster.Member{s.Member("a"), s.Member("c")} {
		s.step(leader.Name+" is the leader", func(s *scenario) {
			if s.waitStable() != leader {
				s.switchTo(leader)
			}
			s.waitStable()
			s.waitFailsafeMembers(len(s.Members))
			w := s.startWriter(cluster.WriterOptions{})
			fault := cluster.Mono()
			_, err := s.Etcd.KillMajority(s.ctx)
			s.must(err)
			s.checkUndisturbed(w, leader, fault, 2*s.Options.TTL)
			s.must(s.Etcd.Restore(s.ctx))
			s.checkUndisturbed(w, leader, fault, s.Options.TTL)
			s.verify(noLoss, fault, w, nil)
		})
	}
}
