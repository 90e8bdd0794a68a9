//go:build integration && backups

package integration

import (
	"context"
	"fmt"
	"maps"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestBackup_NewClusterAtTarget(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Scope: "prod", Names: onlyPrimary()}, nil)
	p := s.Members[0]
	stop := s.waitBackups(1).Repos[0].Backups[0].Stop
	s.must(s.WaitFor(s.ctx, shortTimeout, "the second after the backup", func(context.Context) (bool, string) {
		return s.sql(p, fmt.Sprintf("SELECT (extract(epoch FROM now()) > %d)::text", stop.Unix()+1)) == "true", ""
	}))
	t.Log("the WAL raises max_connections, which the recovery must follow")
	s.pghactl("edit-config", "--force", "-p", "max_connections=123")
	s.waitOutput("success", "restart", "prod", "--pending", "--force")
	s.waitSetting(s.waitStable(), "max_connections", "123")
	s.sql(p, "CREATE TABLE t AS SELECT 1 AS i")
	s.sql(p, "CREATE DATABASE shop")
	moment := s.sql(p, "SELECT clock_timestamp()::text")
	s.sql(p, "DROP DATABASE shop") // takes effect before its commit, at which PostgreSQL would stop
	s.sql(p, "INSERT INTO t VALUES (2)")
	s.sql(p, "SELECT pg_create_restore_point('two')")
	s.sql(p, "INSERT INTO t VALUES (4)")
	s.archiveNow(p)
	s.must(p.Crash(s.ctx))

	start := func(t *testing.T, more map[string]any) *scenario {
		source := map[string]any{"cluster": "prod", "backup": s.repo}
		maps.Copy(source, more)
		c := newScenario(t, restoredFrom(withBackup(cluster.Options{Scope: "copy"}, pgtest.Dir(t)), source))
		c.must(c.StartAll())
		return c
	}
	for key, tc := range map[string]struct{ value, sum string }{"to_time": {moment, "1"}, "to_name": {"two", "3"}} {
		t.Run(key, func(t *testing.T) {
			c := start(t, map[string]any{key: tc.value})
			if got := c.sql(c.waitStable(), "SELECT sum(i) FROM t"); got != tc.sum {
				t.Errorf("the rows add up to %s, want %s", got, tc.sum)
			}
			if key == "to_time" {
				if _, err := queryAs(c.ctx, databaseDSN(c.waitStable(), "shop"), "SELECT 1"); err != nil {
					t.Errorf("could not use the dropped database: %v", err)
				}
				c.waitBackups(1) // its own repository needs no adoption
			}
		})
	}
	for want, source := range map[string]map[string]any{
		"contains no backup of cluster": {"cluster": "typo"},
		"is in the future":              {"to_time": "2999-01-01 00:00:00+00"},
		"could not find restore point":  {"to_name": "never"},
	} {
		t.Run(want, func(t *testing.T) {
			c := start(t, source)
			c.must(c.WaitLog(c.ctx, c.Members[0], backupTimeout, want))
			if system, err := c.Get(c.ctx, "initialize"); system != "" || err != nil {
				t.Errorf("a cluster was created: %q, error: %v", system, err)
			}
		})
	}
}

func TestBackup_ReplicaFromBackup(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{},
		map[string]any{"replicas": map[string]any{"threshold_backup_size_percentage": 1000}})
	s.waitBackups(1)
	s.sql(s.waitStable(), "CREATE TABLE after_backup AS SELECT 1")
	clone := func(s *scenario, fromBackup bool, logged ...string) {
		s.Helper()
		m := s.wipeStandby()
		s.MarkLogs()
		s.must(m.PowerOn(s.ctx))
		s.must(s.WaitEvent(s.ctx, m, backupTimeout, cluster.JobCompleted("clone")))
		s.waitStable()
		s.waitSetting(m, "hot_standby", "on")
		if m.Logged("base backup started") == fromBackup || !m.Logged(logged...) {
			s.Errorf("want a clone from the backup: %t, and %q in the log:\n%s", fromBackup, logged, s.Dump(s.ctx))
		}
	}
	s.step("little WAL since the backup", func(s *scenario) { clone(s, true, "populating the data directory", "pgha.backup") })
	s.step("a damaged backup falls back to pg_basebackup", func(part *scenario) {
		flipByte(part, backupFile(part, s.repo))
		clone(part, false, "could not clone this member with this replica method", "pgbackrest restore failed")
	})
	s.step("more WAL than the threshold", func(s *scenario) {
		s.pghactl("edit-config", "--force", "-s", "pgha.backup.replicas.threshold_megabytes=0")
		clone(s, false, "not cloning this member from a backup", "threshold_megabytes")
	})
}

// A restore and a demotion both end a timeline with a shutdown. A demotion also archives the partly filled segment.
func TestBackup_NewClusterAtEndOfTimeline(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Scope: "prod", Names: onlyPrimary()})
	only := s.waitStable()
	check := func(name, want string, target map[string]any) {
		t.Run(name, func(t *testing.T) {
			source := map[string]any{"cluster": "prod", "backup": s.repo}
			maps.Copy(source, target)
			c := newScenario(t, restoredFrom(withBackup(cluster.Options{Scope: "copy"}, pgtest.Dir(t)), source))
			c.must(c.StartAll())
			c.checkOrders(c.waitStable(), want)
		})
	}
	s.sql(only, "INSERT INTO orders VALUES (1)")
	target := s.serverTime(only)
	s.sql(only, "INSERT INTO orders VALUES (2)")
	end := s.serverTime(only)
	s.restore("--to-time", target, "--accept", "--member", only.Name)
	s.sql(s.waitOrders("1"), "INSERT INTO orders VALUES (3)")
	check("discarded", "1 2", map[string]any{"to_time": end})

	s.mustPghactl("demote-cluster", "--restore-command", "pgha.backup", "--force")
	check("demoted", "1 3", nil)
}
