//go:build integration && backups

package integration

import (
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// Settings and names that have nothing to do with backups must not prevent one, or make it useless.
func TestBackup_HostileSettingsAndNames(t *testing.T) {
	t.Parallel()
	dumps := map[string]any{"logical": map[string]any{"to": filepath.Join(pgtest.Dir(t), "dumps")}}
	s := newBackupScenario(t, cluster.Options{}, dumps)
	s.waitBackups(1)
	s.waitDumps(dump.Complete)
	primary := s.waitStable()
	s.sql(primary, "CREATE ROLE tenant")
	s.sql(primary, "CREATE DATABASE shop OWNER tenant")

	s.step("a line break in the name of a database", func(s *scenario) {
		s.sql(primary, `UPDATE pg_database SET datname = E'a\nb' WHERE datname = 'shop'`) // in any version
		const remedy = `ALTER DATABASE U&"a\000Ab" RENAME TO`
		for _, m := range s.Members {
			s.waitQuery(m, `SELECT count(*) FROM pg_database WHERE datname = E'a\nb'`, "1")
		}
		s.checkRefused("line break", "backup", "now")
		s.waitOutput(remedy, "list")
		s.mustPghactl("backup", "now", "--logical")
		s.sql(primary, remedy+" shop")
		s.waitBackups(2) // the failed one is repeated
	})
	s.step("timeouts and another role", func(s *scenario) {
		// The test's own sessions must outlast the settings.
		for _, m := range s.Members {
			s.sql(m, "SELECT 1")
		}
		s.sql(primary, `ALTER DATABASE postgres SET idle_session_timeout = '100ms';
			ALTER DATABASE postgres SET statement_timeout = '100ms';
			ALTER DATABASE postgres SET role = tenant; ALTER DATABASE shop SET role = tenant`)
		for _, m := range s.Members {
			s.waitQuery(m, "SELECT count(*) FROM pg_db_role_setting WHERE 'role=tenant' = ANY (setconfig)", "2")
		}
		s.mustPghactl("backup", "now")
		s.mustPghactl("backup", "now", "--logical")
	})
}
