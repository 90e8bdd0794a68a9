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
	s := begin(t, cluster.Options{PostgresBin: pgtest.Installed(t), Etcd: cluster.EtcdEmbedded})
	s.oneSystem()
	out, err := s.Pghactl("list", "-o", "json")
	s.ok(err)
	t.Log(out)
}

// TestBootstrap_UsesBootstrapPgHBA checks that bootstrap.pg_hba admits the other members when postgresql.pg_hba is not
// set (row C-044).
func TestBootstrap_UsesBootstrapPgHBA(t *testing.T) {
	t.Parallel()
	// initdb's default rules would admit loopback connections
	s := begin(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, Network: cluster.Namespaces})
	for _, m := range s.Members {
		s.ok(m.Reconfigure(func(config map[string]any) {
			server, first := config["postgresql"].(map[string]any), config["bootstrap"].(map[string]any)
			first["pg_hba"] = server["pg_hba"]
			delete(server, "pg_hba")
		}))
	}
	s.ok(s.StartAll())
	s.settle()
	s.oneSystem()
}

// checkSystemID checks that every member has the system identifier that is stored in etcd.
func (s *story) oneSystem() {
	s.Helper()
	want, err := s.Get(s.ctx, "initialize")
	s.ok(err)
	for _, m := range s.Members {
		got, err := m.SQL(s.ctx, "SELECT system_identifier FROM pg_control_system()")
		s.ok(err)
		if got != want || want == "" {
			s.Errorf("%s has system identifier %s, etcd has %q", m.Name, got, want)
		}
	}
}

// hasProcess reports whether the named program is running on the member's node.
func runs(m *cluster.Member, program string) bool {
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
	moments := []struct {
		name string
		when func(ctx context.Context, m *cluster.Member) bool
	}{
		{"initdb is running", func(_ context.Context, m *cluster.Member) bool { return runs(m, "initdb") }},
		{"the new server is running but is not yet the primary", func(ctx context.Context, m *cluster.Member) bool {
			return m.PostmasterPID() != 0 && m.Code(ctx, "/primary") != 200
		}},
		{"a base backup is running", func(_ context.Context, m *cluster.Member) bool { return runs(m, "pg_basebackup") }},
	}
	for _, moment := range moments {
		t.Run(moment.name, func(t *testing.T) {
			s := begin(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, TTL: 3 * time.Second})
			for _, m := range s.Members {
				// throttle the base backup, or it may finish between two polls on a busy machine
				s.ok(m.Reconfigure(func(config map[string]any) {
					config["postgresql"].(map[string]any)["basebackup"] = map[string]any{"max-rate": "10M"}
				}))
			}
			s.ok(s.StartAll())
			var victim *cluster.Member
			s.ok(s.WaitFor(s.ctx, bootTime, moment.name, func(ctx context.Context) (bool, string) {
				for _, m := range s.Members {
					if m.Running() && moment.when(ctx, m) {
						victim = m
						return true, m.Name
					}
				}
				return false, "not yet"
			}))
			s.ok(victim.PowerOff(s.ctx))
			t.Logf("powered off %s", victim.Name)
			s.ok(victim.Start())
			s.settle()
			s.oneSystem()
		})
	}
}

// TestBootstrap_RandomPowerLoss powers nodes off at random times during the bootstrap.
func TestBootstrap_RandomPowerLoss(t *testing.T) {
	t.Parallel()
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	s := begin(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, TTL: 3 * time.Second})
	for round := range 4 {
		s.ok(s.StartAll())
		victim := s.Members[random.IntN(len(s.Members))]
		after := time.Duration(random.IntN(2500)) * time.Millisecond
		s.ok(s.Holds(s.ctx, after, "all agents keep running", func(context.Context) (bool, string) {
			for _, m := range s.Members {
				if !m.Running() {
					return false, fmt.Sprintf("the agent of %s exited unexpectedly", m.Name)
				}
			}
			return true, ""
		}))
		t.Logf("round %d: powered off %s after %s", round, victim.Name, after)
		s.ok(victim.PowerOff(s.ctx))
	}
	s.ok(s.StartAll())
	s.settle()
	s.oneSystem()
}
