//go:build integration

package integration

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// In each case the primary's agent keeps responding to heartbeats, and clients keep reaching its server.
func TestFirewall_StandbysReplacePrimary(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{Network: cluster.Namespaces})
	s.patch(map[string]any{"pgha": map[string]any{"failover_backoff": 0}})
	replace := func(f cluster.Firewall, symptom string, before ...func(*scenario, *cluster.Member)) func(*scenario) {
		return func(s *scenario) {
			old := s.waitStable()
			w, witness := s.startWriter(cluster.WriterOptions{}), s.startWitness()
			fault := cluster.Mono()
			s.must(old.FilterMembers(s.ctx, f))
			for _, step := range before {
				step(s, old)
			}
			successor, err := s.WaitPrimary(s.ctx, recoveryTimeout, old)
			s.must(err)
			if !successor.Reported(cluster.Problem("port_closed").With(symptom)) ||
				!successor.Reported(cluster.Rule("freeze.freeze").With("is unreachable")) {
				s.Errorf("%s did not take over because the primary was unreachable\n%s", successor.Name, s.Dump(s.ctx))
			}
			s.waitWritesOn(w, successor)
			s.outage(w, fault)
			for _, m := range s.Members {
				s.must(m.Heal(s.ctx))
			}
			s.verify(noLoss, fault, w, witness)
		}
	}
	s.step("PostgreSQL's port", replace(cluster.ServerPort, "i/o timeout"))
	s.step("new connections", replace(cluster.NewConnections, "i/o timeout", func(s *scenario, old *cluster.Member) {
		s.holdsLeader(old) // as with a full connection table, replication continues
		_, err := old.SQLOnce(s.ctx, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication")
		s.must(err)
	}))
	s.step("large packets", replace(cluster.LargePackets, "responds to small packets"))
}

// holdsLeader checks that the primary keeps the leader key for well over the stall timeout.
func (s *scenario) holdsLeader(primary *cluster.Member) {
	s.Helper()
	s.must(s.Holds(s.ctx, 2*stallTimeout, primary.Name+" stays the primary", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err != nil || strings.TrimSpace(leader) == primary.Name, leader
	}))
}

func TestFirewall_PrimaryStays(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{Network: cluster.Namespaces})
	primary := s.waitStable()
	s.step("the server rejects every login from the network", func(s *scenario) {
		_, err := primary.SQLOnce(s.ctx, "ALTER ROLE replicator CONNECTION LIMIT 0 PASSWORD 'wrong'")
		s.must(err)
		s.holdsLeader(primary)
		for _, m := range s.Members {
			if m.Reported(cluster.Problem("port_closed")) {
				s.Errorf("%s could not reach a primary that only rejects logins", m.Name)
			}
		}
	})
	s.step("the same firewall on all hosts", func(s *scenario) {
		for _, m := range s.Members {
			s.must(m.FilterMembers(s.ctx, cluster.ServerPort))
		}
		s.waitOutput("[port_closed]", "list")
		s.holdsLeader(primary)
	})
}

func TestReplicationPassword_RemedyWorksWhileCommitsBlock(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	old := s.waitStable()
	verifier, err := old.SQLOnce(s.ctx, "SELECT rolpassword FROM pg_authid WHERE rolname = 'replicator'")
	s.must(err)
	w := s.startWriter(cluster.WriterOptions{})
	_, err = old.SQLOnce(s.ctx, "ALTER ROLE replicator PASSWORD 'chosen-by-hand'")
	s.must(err)
	var remedy string
	advice := regexp.MustCompile(`SET [^']*ALTER ROLE "replicator" PASSWORD '…'[^']*'infinity'`)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "pghactl list to advise a statement", func(context.Context) (bool, string) {
		out, _ := s.Pghactl("list")
		remedy = advice.FindString(strings.Join(strings.Fields(out), " "))
		return remedy != "", out
	}))

	fault := cluster.Mono()
	s.must(old.Crash(s.ctx))
	var successor *cluster.Member
	s.must(s.WaitFor(s.ctx, promoteTimeout, "a primary without standbys", func(ctx context.Context) (bool, string) {
		for _, successor = range s.Others(old) {
			got, _ := successor.SQL(ctx, "SELECT NOT pg_is_in_recovery() AND NOT EXISTS (TABLE pg_stat_replication)")
			if got == "t" {
				return true, ""
			}
		}
		return false, ""
	}))
	s.waitOutput("password authentication failed for role replicator", "list")
	if code := successor.Code(s.ctx, "/primary"); code == http.StatusOK {
		s.Fatalf("%s accepts writes although no standby can log in", successor.Name)
	}
	conn, err := s.Connect(s.ctx, successor.DSN(), nil)
	s.must(err)
	defer conn.Close(s.ctx)
	ctx, cancel := context.WithTimeout(s.ctx, shortTimeout)
	defer cancel()
	_, err = conn.Exec(ctx, strings.Replace(remedy, "…", verifier, 1))
	s.must(err)
	s.waitWritesOn(w, successor)
	s.verify(noLoss, fault, w, nil)
}
