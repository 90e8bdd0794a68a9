//go:build integration

package lifecycle

import (
	"context"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestBootstrap_UsesBootstrapPgHBA checks that bootstrap.pg_hba admits the other members when postgresql.pg_hba is not
// set (row C-044).
func TestBootstrap_UsesBootstrapPgHBA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// initdb's default rules would admit loopback connections
	s := harness.New(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, Network: cluster.Namespaces})
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(config map[string]any) {
			cluster.UseLocalHBA(config, "local all all peer", "hostssl all all all scram-sha-256",
				"hostssl replication replicator all scram-sha-256 clientcert=verify-ca")
			server, first := config["postgresql"].(map[string]any), config["bootstrap"].(map[string]any)
			first["pg_hba"] = server["pg_hba"]
			delete(server, "pg_hba")
		}))
	}
	s.Must(s.StartAll())
	s.WaitStable()
	s.CheckSystemID()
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
	harness.Long(t)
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
			s := harness.New(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true})
			for _, m := range s.Members {
				// throttle the base backup, or it may finish between two polls on a busy machine
				s.Must(m.Reconfigure(func(config map[string]any) {
					config["postgresql"].(map[string]any)["basebackup"] = map[string]any{"max-rate": "10M"}
				}))
			}
			s.Must(s.StartAll())
			var victim *cluster.Member
			s.Must(s.WaitFor(s.Ctx, harness.BootTimeout, phase.name, func(ctx context.Context) (bool, string) {
				for _, m := range s.Members {
					if m.Running() && phase.when(ctx, m) {
						victim = m
						return true, m.Name
					}
				}
				return false, "not yet"
			}))
			s.Must(victim.Crash(s.Ctx))
			t.Logf("powered off %s", victim.Name)
			s.Must(victim.PowerOn(s.Ctx))
			s.WaitStable()
			s.CheckSystemID()
		})
	}
}
