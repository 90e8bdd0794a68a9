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
	s, patroni := underPatroni(t, cluster.Options{})
	agent := s.Options.Agent
	s.chapter("migrate the replicas one by one", func(s *story) {
		primary := s.settle()
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		for _, m := range s.Others(primary) {
			s.runBy(m, agent)
		}
		s.steady(w, fault)
		s.judge(nothingLost, fault, w, nil)
	})
	var last *cluster.Member
	s.chapter("switchover from Patroni to pgha does not wait for the lease", func(s *story) {
		last = s.settle()
		s.switchTo(s.Others(last)[0])
	})
	s.chapter("switchover to Patroni and back without a named candidate", func(s *story) {
		s.switchTo(last)
		s.switchTo(nil)
		s.ok(s.WaitFor(s.ctx, healTime, "the request to be cleared", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "failover")
			return err == nil && !strings.Contains(text, last.Name), fmt.Sprint(text, err)
		}))
	})
	s.chapter("migrate the last member, then fail over between pgha members", func(s *story) {
		s.runBy(last, agent)
		old := s.settle()
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.ok(old.PowerOff(s.ctx))
		successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
		s.ok(err)
		s.resumed(w, successor)
		s.outage(w, fault)
		s.ok(old.PowerOn(s.ctx))
		s.judge(tailLost, fault, w, nil)
	})
	s.chapter("migrate back to Patroni", func(s *story) {
		primary := s.settle()
		for _, m := range s.Others(primary) {
			s.runBy(m, patroni)
		}
		s.switchTo(s.Others(primary)[0])
		s.runBy(primary, patroni)
	})
}

// restartUnder stops a member, including PostgreSQL, and starts it under the given manager.
func (s *story) runBy(m *cluster.Member, program string) {
	s.Helper()
	s.ok(m.Stop(s.ctx))
	s.ok(m.Install(program))
	s.ok(m.Start())
	s.settle()
}

// switchTo performs a switchover under write load, through the REST API that Patroni and pgha share. If candidate is
// nil, the leader chooses one.
func (s *story) switchTo(candidate *cluster.Member) {
	s.Helper()
	old := s.settle()
	w := s.load(cluster.WriterOptions{})
	fault := cluster.Mono()
	request := map[string]any{"leader": old.Name}
	if candidate != nil {
		request["candidate"] = candidate.Name
		s.published(candidate)
	}
	s.post("/switchover", request, http.StatusOK, "witched over")
	successor, err := s.WaitPrimary(s.ctx, healTime, old)
	s.ok(err)
	if candidate == nil {
		candidate = successor
	}
	s.resumed(w, candidate)
	// Waiting for a Patroni lease to expire would take longer than the TTL.
	if got := s.outage(w, fault); got > s.Options.TTL {
		s.Errorf("writes were blocked for %s with a TTL of %s: the switchover waited for the lease to expire", got, s.Options.TTL)
	}
	s.judge(nothingLost, fault, w, nil)
}

// waitPublishedRunning waits until the member key reports the state running. Patroni updates the key in its next loop
// and is rejected as a candidate until then.
func (s *story) published(m *cluster.Member) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, m.Name+" to publish the state running", func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "members/"+m.Name)
		return err == nil && regexp.MustCompile(`"state": ?"running"`).MatchString(text), fmt.Sprint(text, err)
	}))
}

// TestPatroni_SynchronousMixedClusterLosesNothing kills a Patroni leader with a pgha synchronous standby, and the
// reverse.
func TestPatroni_SynchronousMixedClusterLosesNothing(t *testing.T) {
	var o cluster.Options
	if err := o.SetMode(cluster.Synchronous); err != nil {
		t.Fatal(err)
	}
	s, _ := underPatroni(t, o)
	theirs := s.settle()
	s.chapter("pgha members become synchronous standbys of Patroni", func(s *story) {
		for _, m := range s.Others(theirs) {
			s.runBy(m, s.Options.Agent)
		}
	})
	s.chapter("the Patroni leader's node fails", func(s *story) {
		if now := s.settle(); now != theirs {
			s.Fatalf("leader is %s, want the Patroni member %s", now.Name, theirs.Name)
		}
		s.leaderDies()
	})
	s.chapter("a pgha leader fails while Patroni is the only synchronous standby", func(s *story) {
		other := s.Others(s.settle(), theirs)[0]
		s.ok(other.Stop(s.ctx))
		s.ok(s.WaitFor(s.ctx, healTime, "the Patroni member to become the synchronous standby", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "sync")
			return strings.Contains(text, fmt.Sprintf(`"sync_standby":%q`, theirs.Name)), fmt.Sprint(text, err)
		}))
		if successor := s.leaderDies(); successor != theirs {
			s.Errorf("new leader is %s, want the synchronous standby %s", successor.Name, theirs.Name)
		}
		s.ok(other.Start())
		s.settle()
	})
}

// crashLeader powers the leader off under write load and returns the new leader.
func (s *story) leaderDies() *cluster.Member {
	s.Helper()
	old := s.settle()
	w := s.load(cluster.WriterOptions{})
	fault := cluster.Mono()
	s.ok(old.PowerOff(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, healTime, old)
	s.ok(err)
	s.ok(old.PowerOn(s.ctx)) // the new leader may block commits until it has a standby
	s.resumed(w, successor)
	s.outage(w, fault)
	s.judge(nothingLost, fault, w, nil)
	return successor
}

// TestPatroni_MixedClusterSurvivesEtcdOutage checks that, in failsafe mode, a Patroni leader keeps its role with
// confirmations from pgha members, and the reverse.
func TestPatroni_MixedClusterSurvivesEtcdOutage(t *testing.T) {
	s, _ := underPatroni(t, cluster.Options{DCS: map[string]any{"failsafe_mode": true}})
	s.settle()
	s.runBy(s.Member("c"), s.Options.Agent)
	for _, leader := range []*cluster.Member{s.Member("a"), s.Member("c")} {
		s.chapter(leader.Name+" is the leader", func(s *story) {
			if s.settle() != leader {
				s.switchTo(leader)
			}
			s.settle()
			s.failsafeOf(len(s.Members))
			w := s.load(cluster.WriterOptions{})
			fault := cluster.Mono()
			_, err := s.Etcd.KillMajority(s.ctx)
			s.ok(err)
			s.undisturbed(w, leader, fault, 2*s.Options.TTL)
			s.ok(s.Etcd.Restore(s.ctx))
			s.undisturbed(w, leader, fault, s.Options.TTL)
			s.judge(nothingLost, fault, w, nil)
		})
	}
}
