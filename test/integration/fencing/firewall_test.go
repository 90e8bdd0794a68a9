//go:build integration

package fencing

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// In each case the primary's agent keeps responding to heartbeats, and clients keep reaching its server.
func TestFirewall_StandbysReplacePrimary(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{Network: cluster.Namespaces})
	s.Patch(map[string]any{"pgha": map[string]any{"failover_backoff": 0}})
	replace := func(f cluster.Firewall, symptom string, before ...func(*harness.Scenario, *cluster.Member)) func(*harness.Scenario) {
		return func(s *harness.Scenario) {
			old := s.WaitStable()
			w, witness := s.NewWriter(cluster.WriterOptions{}), s.NewWitness()
			fault := cluster.Mono()
			s.Must(old.FilterMembers(s.Ctx, f))
			for _, step := range before {
				step(s, old)
			}
			successor, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, old)
			s.Must(err)
			if !successor.Reported(cluster.Problem("port_closed").With(symptom)) ||
				!successor.Reported(cluster.Rule("freeze.freeze").With("is unreachable")) {
				s.Errorf("%s did not take over because the primary was unreachable\n%s", successor.Name, s.Dump(s.Ctx))
			}
			s.WaitWritesOn(w, successor)
			s.Outage(w, fault)
			for _, m := range s.Members {
				s.Must(m.Heal(s.Ctx))
			}
			s.CheckLedger(harness.NoLoss, fault, w, witness)
		}
	}
	s.Step("PostgreSQL's port", replace(cluster.ServerPort, "i/o timeout"))
	s.Step("new connections", replace(cluster.NewConnections, "i/o timeout", func(s *harness.Scenario, old *cluster.Member) {
		holdsLeader(s, old) // as with a full connection table, replication continues
		_, err := old.SQLOnce(s.Ctx, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication")
		s.Must(err)
	}))
	s.Step("large packets", replace(cluster.LargePackets, "responds to small packets"))
}

// holdsLeader checks that the primary keeps the leader key for well over the stall timeout.
func holdsLeader(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	s.Must(s.Holds(s.Ctx, 2*harness.StallTimeout, primary.Name+" stays the primary", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err != nil || strings.TrimSpace(leader) == primary.Name, leader
	}))
}

func TestFirewall_PrimaryStays(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{Network: cluster.Namespaces})
	primary := s.WaitStable()
	s.Step("the server rejects every login from the network", func(s *harness.Scenario) {
		_, err := primary.SQLOnce(s.Ctx, "ALTER ROLE replicator CONNECTION LIMIT 0 PASSWORD 'wrong'")
		s.Must(err)
		holdsLeader(s, primary)
		for _, m := range s.Members {
			if m.Reported(cluster.Problem("port_closed")) {
				s.Errorf("%s could not reach a primary that only rejects logins", m.Name)
			}
		}
	})
	s.Step("the same firewall on all hosts", func(s *harness.Scenario) {
		for _, m := range s.Members {
			s.Must(m.FilterMembers(s.Ctx, cluster.ServerPort))
		}
		s.WaitOutput("[port_closed]", "list")
		holdsLeader(s, primary)
	})
}

func TestReplicationPassword_RemedyWorksWhileCommitsBlock(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	old := s.WaitStable()
	verifier, err := old.SQLOnce(s.Ctx, "SELECT rolpassword FROM pg_authid WHERE rolname = 'replicator'")
	s.Must(err)
	w := s.NewWriter(cluster.WriterOptions{})
	_, err = old.SQLOnce(s.Ctx, "ALTER ROLE replicator PASSWORD 'chosen-by-hand'")
	s.Must(err)
	var remedy string
	advice := regexp.MustCompile(`SET [^']*ALTER ROLE "replicator" PASSWORD '…'[^']*'infinity'`)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "pghactl list to advise a statement", func(context.Context) (bool, string) {
		out, _ := s.Pghactl("list")
		remedy = advice.FindString(strings.Join(strings.Fields(out), " "))
		return remedy != "", out
	}))

	fault := cluster.Mono()
	s.Must(old.Crash(s.Ctx))
	var successor *cluster.Member
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a primary without standbys", func(ctx context.Context) (bool, string) {
		for _, successor = range s.Others(old) {
			got, _ := successor.SQL(ctx, "SELECT NOT pg_is_in_recovery() AND NOT EXISTS (TABLE pg_stat_replication)")
			if got == "t" {
				return true, ""
			}
		}
		return false, ""
	}))
	s.WaitOutput("password authentication failed for role replicator", "list")
	if code := successor.Code(s.Ctx, "/primary"); code == http.StatusOK {
		s.Fatalf("%s accepts writes although no standby can log in", successor.Name)
	}
	conn, err := s.Connect(s.Ctx, successor.DSN(), nil)
	s.Must(err)
	defer conn.Close(s.Ctx)
	ctx, cancel := context.WithTimeout(s.Ctx, harness.ShortTimeout)
	defer cancel()
	_, err = conn.Exec(ctx, strings.Replace(remedy, "…", verifier, 1))
	s.Must(err)
	s.WaitWritesOn(w, successor)
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}
