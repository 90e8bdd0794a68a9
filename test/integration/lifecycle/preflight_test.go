//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPreflight_RejectsBeforeDisruption checks that a reinit, restart or switchover that would fail is rejected with
// the reason while the server is still running on its existing data.
func TestPreflight_RejectsBeforeDisruption(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"max_replication_slots": 4}})
	leader := s.WaitStable()
	sql := func(statement string) {
		s.Helper()
		_, err := leader.SQLOnce(s.Ctx, statement)
		s.Must(err)
	}
	b := s.Standby()
	s.Step("reinit when the only available slot is the member's", func(s *harness.Scenario) {
		sql("SELECT pg_create_physical_replication_slot(n, true) FROM unnest('{s1,s2}'::text[]) n")
		s.Reinit(b)
	})
	s.Step("reinit with pg_wal on a separate volume", func(s *harness.Scenario) {
		s.Must(b.Stop(s.Ctx))
		fast := filepath.Join(b.Dir(), "fast")
		s.Must(os.Rename(filepath.Join(b.DataDir(), "pg_wal"), fast))
		s.Must(os.Symlink(fast, filepath.Join(b.DataDir(), "pg_wal")))
		s.Must(b.Start())
		s.WaitStable()
		s.Reinit(b)
		if place, err := os.Readlink(filepath.Join(b.DataDir(), "pg_wal")); err != nil || place != fast {
			s.Errorf("pg_wal points to %q, want %s; error: %v", place, fast, err)
		}
	})
	s.Step("restart with a setting that prevents startup", func(s *harness.Scenario) {
		if s.SQL(b, "SHOW server_version_num") < "150000" {
			s.Log("version 14 cannot load libraries in a trial start; TestRolling_OrdersLimits covers its fallback")
			return
		}
		s.Patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"shared_preload_libraries": "nosuch"}}})
		s.WaitOutput("shared_preload_libraries", "list")
		checkRejected(s, b, `could not access file "nosuch"`, "restart", s.Options.Scope, b.Name, "--force")
		s.WaitOutput(`could not access file "nosuch"`, "list")
		s.Patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"shared_preload_libraries": nil}}})
	})
	s.Step("switchover to a candidate without a free slot", func(s *harness.Scenario) {
		s.Patch(map[string]any{"member_slots_ttl": 0}) // otherwise the candidate already has a slot for the old primary
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all slots to be in use", func(ctx context.Context) (bool, string) {
			_, err := b.SQL(ctx, "SELECT pg_create_physical_replication_slot('t' || n) FROM generate_series(1, 4) n WHERE 't' || n NOT IN (SELECT slot_name FROM pg_replication_slots)")
			return err == nil, fmt.Sprint(err)
		}))
		checkRejected(s, leader, "all replication slots are in use", "switchover", s.Options.Scope, "--candidate",
			b.Name, "--force")
		_, err := b.SQLOnce(s.Ctx, "SELECT pg_drop_replication_slot('t' || n) FROM generate_series(1, 4) n")
		s.Must(err)
	})
	s.Step("reinit without the replication privilege", func(s *harness.Scenario) {
		sql("ALTER ROLE replicator NOREPLICATION")
		checkRejected(s, b, "needs the replication attribute", "reinit", s.Options.Scope, b.Name, "--force")
		s.WaitOutput("needs the replication attribute", "list")
		sql("ALTER ROLE replicator REPLICATION")
		s.Reinit(b)
	})
}

// checkRejected runs a pghactl command that must fail. It checks that the command reports want, and that the member's
// server is not restarted.
func checkRejected(s *harness.Scenario, m *cluster.Member, want string, command ...string) {
	s.Helper()
	const startTime = "SELECT pg_postmaster_start_time()"
	before, err := m.SQLOnce(s.Ctx, startTime)
	s.Must(err)
	out, err := s.Pghactl(command...)
	if printed := strings.ToLower(strings.Join(strings.Fields(out), " ")); err == nil || !strings.Contains(printed, want) {
		s.Errorf("pghactl %s returned %v, want an error with %q:\n%s", strings.Join(command, " "), err, want, out)
	}
	s.Must(s.Holds(s.Ctx, 2*time.Second, m.Name+" is not restarted", func(ctx context.Context) (bool, string) {
		now, err := m.SQL(ctx, startTime)
		return err == nil && now == before, fmt.Sprint(now, err)
	}))
}

// TestBootstrap_ExistingClusterInParentDirectory checks that no empty cluster is created below an existing one. Other
// container images keep their data at the root of the volume.
func TestBootstrap_ExistingClusterInParentDirectory(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Names: []string{"a"}, Idle: true}) // only one server is involved
	a := s.Members[0]
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		path := filepath.Join(a.Volume(), name)
		s.Must(os.MkdirAll(filepath.Dir(path), 0o755))
		s.Must(os.WriteFile(path, []byte("14\n"), 0o644))
	}
	s.Must(a.Start())
	s.WaitReported(a, "is a postgresql 14 data directory: point data_dir at it")
	if created, err := filepath.Glob(filepath.Join(a.DataDir(), "*")); err != nil || len(created) != 0 {
		s.Errorf("want an empty data directory, got %v, %v", created, err)
	}
	s.Must(os.RemoveAll(filepath.Join(a.Volume(), "global")))
	s.WaitStable()
}
