//go:build integration

package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestBootstrap_ThreeEmptyNodes(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{PostgresBin: pgtest.Installed(t)})
	s.checkSystemID()
	out, err := s.Pghactl("list", "-o", "json")
	s.must(err)
	t.Log(out)
}

// TestBootstrap_UsesBootstrapPgHBA checks that bootstrap.pg_hba admits the other members when postgresql.pg_hba is not
// set (row C-044).
func TestBootstrap_UsesBootstrapPgHBA(t *testing.T) {
	t.Parallel()
	// initdb's default rules would admit loopback connections
	s := newScenario(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, Network: cluster.Namespaces})
	for _, m := range s.Members {
		s.must(m.Reconfigure(func(config map[string]any) {
			cluster.UseLocalHBA(config, "local all all peer", "hostssl all all all scram-sha-256",
				"hostssl replication replicator all scram-sha-256 clientcert=verify-ca")
			server, first := config["postgresql"].(map[string]any), config["bootstrap"].(map[string]any)
			first["pg_hba"] = server["pg_hba"]
			delete(server, "pg_hba")
		}))
	}
	s.must(s.StartAll())
	s.waitStable()
	s.checkSystemID()
}

// checkSystemID checks that every member has the system identifier that is stored in etcd.
func (s *scenario) checkSystemID() {
	s.Helper()
	want, err := s.Get(s.ctx, "initialize")
	s.must(err)
	for _, m := range s.Members {
		got, err := m.SQLOnce(s.ctx, "SELECT system_identifier FROM pg_control_system()")
		s.must(err)
		if got != want || want == "" {
			s.Errorf("%s has system identifier %s, etcd has %q", m.Name, got, want)
		}
	}
}

// hasProcess reports whether the named program is running on the member's node.
func hasProcess(m *cluster.Member, program string) bool {
	found, err := m.Processes(cluster.Node)
	if err != nil {
		return false
	}
	for _, p := range found {
		if p.Comm == program {
			return true
		}
	}
	return false
}

// TestBootstrap_PowerLossInEachPhase powers a node off and on again during each phase of the bootstrap.
func TestBootstrap_PowerLossInEachPhase(t *testing.T) {
	t.Parallel()
	phases := []struct {
		name string
		when func(ctx context.Context, m *cluster.Member) bool
	}{
		{"initdb is running", func(_ context.Context, m *cluster.Member) bool { return hasProcess(m, "initdb") }},
		{"the new server is running but is not yet the primary", func(ctx context.Context, m *cluster.Member) bool {
			return m.PostmasterPID() != 0 && m.Code(ctx, "/primary") != 200
		}},
		{"a base backup is running", func(_ context.Context, m *cluster.Member) bool { return hasProcess(m, "pg_basebackup") }},
	}
	for _, phase := range phases {
		t.Run(phase.name, func(t *testing.T) {
			s := newScenario(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true})
			for _, m := range s.Members {
				// throttle the base backup, or it may finish between two polls on a busy machine
				s.must(m.Reconfigure(func(config map[string]any) {
					config["postgresql"].(map[string]any)["basebackup"] = map[string]any{"max-rate": "10M"}
				}))
			}
			s.must(s.StartAll())
			var victim *cluster.Member
			s.must(s.WaitFor(s.ctx, bootTimeout, phase.name, func(ctx context.Context) (bool, string) {
				for _, m := range s.Members {
					if m.Running() && phase.when(ctx, m) {
						victim = m
						return true, m.Name
					}
				}
				return false, "not yet"
			}))
			s.must(victim.Crash(s.ctx))
			t.Logf("powered off %s", victim.Name)
			s.must(victim.PowerOn(s.ctx))
			s.waitStable()
			s.checkSystemID()
		})
	}
}

// TestBootstrap_RandomPowerLoss powers nodes off at random times during the bootstrap.
func TestBootstrap_RandomPowerLoss(t *testing.T) {
	t.Parallel()
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	// With a long TTL, the later rounds could all fall into the wait for the first victim's lease.
	s := newScenario(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, TTL: 5 * time.Second})
	s.must(s.StartAll())
	for round := range 4 {
		victim := s.Members[random.IntN(len(s.Members))]
		after := time.Duration(random.IntN(2500)) * time.Millisecond
		s.must(s.Holds(s.ctx, after, "all agents keep running", func(context.Context) (bool, string) {
			for _, m := range s.Members {
				if !m.Running() {
					return false, fmt.Sprintf("the agent of %s exited unexpectedly", m.Name)
				}
			}
			return true, ""
		}))
		t.Logf("round %d: powered off %s after %s", round, victim.Name, after)
		s.must(victim.Crash(s.ctx))
		s.must(victim.PowerOn(s.ctx))
	}
	s.waitStable()
	s.checkSystemID()
}
