//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestPreflight_RejectsBeforeDisruption checks that a reinit, restart or switchover that would fail is rejected with
// the reason while the server is still running on its existing data.
func TestPreflight_RejectsBeforeDisruption(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"max_replication_slots": 4}})
	leader := s.waitStable()
	sql := func(statement string) {
		s.Helper()
		_, err := leader.SQLOnce(s.ctx, statement)
		s.must(err)
	}
	b := s.standby()
	s.step("reinit when the only available slot is the member's", func(s *scenario) {
		sql("SELECT pg_create_physical_replication_slot(n, true) FROM unnest('{s1,s2}'::text[]) n")
		s.reinit(b)
	})
	s.step("reinit with pg_wal on a separate volume", func(s *scenario) {
		s.must(b.Stop(s.ctx))
		fast := filepath.Join(b.Dir(), "fast")
		s.must(os.Rename(filepath.Join(b.DataDir(), "pg_wal"), fast))
		s.must(os.Symlink(fast, filepath.Join(b.DataDir(), "pg_wal")))
		s.must(b.Start())
		s.waitStable()
		s.reinit(b)
		if place, err := os.Readlink(filepath.Join(b.DataDir(), "pg_wal")); err != nil || place != fast {
			s.Errorf("pg_wal points to %q, want %s; error: %v", place, fast, err)
		}
	})
	s.step("restart with a setting that prevents startup", func(s *scenario) {
		if s.sql(b, "SHOW server_version_num") < "150000" {
			s.Log("version 14 cannot load libraries in a trial start; TestRolling_OrdersLimits covers its fallback")
			return
		}
		s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"shared_preload_libraries": "nosuch"}}})
		s.waitOutput("shared_preload_libraries", "list")
		s.checkRejected(b, `could not access file "nosuch"`, "restart", s.Options.Scope, b.Name, "--force")
		s.waitOutput(`could not access file "nosuch"`, "list")
		s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"shared_preload_libraries": nil}}})
	})
	s.step("switchover to a candidate without a free slot", func(s *scenario) {
		s.patch(map[string]any{"member_slots_ttl": 0}) // otherwise the candidate already has a slot for the old primary
		s.must(s.WaitFor(s.ctx, shortTimeout, "all slots to be in use", func(ctx context.Context) (bool, string) {
			_, err := b.SQL(ctx, "SELECT pg_create_physical_replication_slot('t' || n) FROM generate_series(1, 4) n WHERE 't' || n NOT IN (SELECT slot_name FROM pg_replication_slots)")
			return err == nil, fmt.Sprint(err)
		}))
		s.checkRejected(leader, "all replication slots are in use", "switchover", s.Options.Scope, "--candidate",
			b.Name, "--force")
		_, err := b.SQLOnce(s.ctx, "SELECT pg_drop_replication_slot('t' || n) FROM generate_series(1, 4) n")
		s.must(err)
	})
	s.step("reinit without the replication privilege", func(s *scenario) {
		sql("ALTER ROLE replicator NOREPLICATION")
		s.checkRejected(b, "needs the replication attribute", "reinit", s.Options.Scope, b.Name, "--force")
		s.waitOutput("needs the replication attribute", "list")
		sql("ALTER ROLE replicator REPLICATION")
		s.reinit(b)
	})
}

// checkRejected runs a pghactl command that must fail. It checks that the command reports want, and that the member's
// server is not restarted.
func (s *scenario) checkRejected(m *cluster.Member, want string, command ...string) {
	s.Helper()
	const startTime = "SELECT pg_postmaster_start_time()"
	before, err := m.SQLOnce(s.ctx, startTime)
	s.must(err)
	out, err := s.Pghactl(command...)
	if printed := strings.ToLower(strings.Join(strings.Fields(out), " ")); err == nil || !strings.Contains(printed, want) {
		s.Errorf("pghactl %s returned %v, want an error with %q:\n%s", strings.Join(command, " "), err, want, out)
	}
	s.must(s.Holds(s.ctx, 2*time.Second, m.Name+" is not restarted", func(ctx context.Context) (bool, string) {
		now, err := m.SQL(ctx, startTime)
		return err == nil && now == before, fmt.Sprint(now, err)
	}))
}

// TestBootstrap_ExistingClusterInParentDirectory checks that no empty cluster is created below an existing one. Other
// container images keep their data at the root of the volume.
func TestBootstrap_ExistingClusterInParentDirectory(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Names: []string{"a"}, Idle: true}) // only one server is involved
	a := s.Members[0]
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		path := filepath.Join(a.Volume(), name)
		s.must(os.MkdirAll(filepath.Dir(path), 0o755))
		s.must(os.WriteFile(path, []byte("14\n"), 0o644))
	}
	s.must(a.Start())
	s.waitReported(a, "is a postgresql 14 data directory: point data_dir at it")
	if created, err := filepath.Glob(filepath.Join(a.DataDir(), "*")); err != nil || len(created) != 0 {
		s.Errorf("want an empty data directory, got %v, %v", created, err)
	}
	s.must(os.RemoveAll(filepath.Join(a.Volume(), "global")))
	s.waitStable()
}
