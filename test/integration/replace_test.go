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
	s := begin(t, cluster.Options{TTL: 4 * time.Second, Parameters: map[string]any{"max_replication_slots": 4}})
	leader := s.settle()
	sql := func(statement string) {
		s.Helper()
		_, err := leader.SQL(s.ctx, statement)
		s.ok(err)
	}
	b := s.standby()
	s.chapter("reinit when the only available slot is the member's", func(s *story) {
		sql("SELECT pg_create_physical_replication_slot(n, true) FROM unnest('{s1,s2}'::text[]) n")
		s.reinit(b)
	})
	s.chapter("reinit with pg_wal on a separate volume", func(s *story) {
		s.ok(b.Stop(s.ctx))
		fast := filepath.Join(b.Dir(), "fast")
		s.ok(os.Rename(filepath.Join(b.DataDir(), "pg_wal"), fast))
		s.ok(os.Symlink(fast, filepath.Join(b.DataDir(), "pg_wal")))
		s.ok(b.Start())
		s.settle()
		s.reinit(b)
		if place, err := os.Readlink(filepath.Join(b.DataDir(), "pg_wal")); err != nil || place != fast {
			s.Errorf("pg_wal points to %q, want %s; error: %v", place, fast, err)
		}
	})
	s.chapter("restart with a setting that prevents startup", func(s *story) {
		s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"shared_preload_libraries": "nosuch"}}})
		s.tells("shared_preload_libraries", "list")
		s.keepsServing(b, `could not access file "nosuch"`, "restart", s.Options.Scope, b.Name, "--force")
		s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"shared_preload_libraries": nil}}})
	})
	s.chapter("switchover to a candidate without a free slot", func(s *story) {
		s.patch(map[string]any{"member_slots_ttl": 0}) // otherwise the candidate already has a slot for the old primary
		s.ok(s.WaitFor(s.ctx, noticeTime, "all slots to be in use", func(ctx context.Context) (bool, string) {
			_, err := b.SQL(ctx, "SELECT pg_create_physical_replication_slot('t' || n) FROM generate_series(1, 4) n WHERE 't' || n NOT IN (SELECT slot_name FROM pg_replication_slots)")
			return err == nil, fmt.Sprint(err)
		}))
		s.keepsServing(leader, "all replication slots are in use", "switchover", s.Options.Scope, "--candidate", b.Name, "--force")
		_, err := b.SQL(s.ctx, "SELECT pg_drop_replication_slot('t' || n) FROM generate_series(1, 4) n")
		s.ok(err)
	})
	s.chapter("reinit without the replication privilege", func(s *story) {
		sql("ALTER ROLE replicator NOREPLICATION")
		s.keepsServing(b, "needs the replication attribute", "reinit", s.Options.Scope, b.Name, "--force")
		sql("ALTER ROLE replicator REPLICATION")
		s.reinit(b)
	})
}

// checkRejected runs a pghactl command that must fail. It checks that both the command and `pghactl list` report text,
// and that the member's server is not restarted.
func (s *story) keepsServing(m *cluster.Member, words string, command ...string) {
	s.Helper()
	const life = "SELECT pg_postmaster_start_time()"
	before, err := m.SQL(s.ctx, life)
	s.ok(err)
	out, err := s.Pghactl(command...)
	if told := strings.ToLower(strings.Join(strings.Fields(out), " ")); err == nil || !strings.Contains(told, words) {
		s.Errorf("pghactl %s returned %v, want an error with %q:\n%s", strings.Join(command, " "), err, words, out)
	}
	s.tells(words, "list")
	s.ok(s.Holds(s.ctx, 2*time.Second, m.Name+" is not restarted", func(ctx context.Context) (bool, string) {
		now, err := m.SQL(ctx, life)
		return err == nil && now == before, fmt.Sprint(now, err)
	}))
}

// TestBootstrap_ExistingClusterInParentDirectory checks that no empty cluster is created below an existing one. Other
// container images keep their data at the root of the volume.
func TestBootstrap_ExistingClusterInParentDirectory(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{Names: []string{"a"}, Idle: true})
	a := s.Members[0]
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		path := filepath.Join(a.Volume(), name)
		s.ok(os.MkdirAll(filepath.Dir(path), 0o755))
		s.ok(os.WriteFile(path, []byte("14\n"), 0o644))
	}
	s.ok(a.Start())
	s.says(a, "above it is a cluster of postgresql 14: name that to take it up")
	if made, err := filepath.Glob(filepath.Join(a.DataDir(), "*")); err != nil || len(made) != 0 {
		s.Errorf("want an empty data directory, got %v, %v", made, err)
	}
	s.ok(os.RemoveAll(filepath.Join(a.Volume(), "global")))
	s.settle()
}
