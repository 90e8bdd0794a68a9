//go:build integration && backups

package backup

import (
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// Settings and names that have nothing to do with backups must not prevent one, or make it useless.
func TestBackup_HostileSettingsAndNames(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dumps := map[string]any{"logical": map[string]any{"to": filepath.Join(pgtest.Dir(t), "dumps")}}
	s := harness.NewBackupScenario(t, cluster.Options{}, dumps)
	s.WaitBackups(1)
	waitDumps(s.Scenario, dumpapi.Complete)
	primary := s.WaitStable()
	s.SQL(primary, "CREATE ROLE tenant")
	s.SQL(primary, "CREATE DATABASE shop OWNER tenant")

	s.Step("a line break in the name of a database", func(s *harness.Scenario) {
		s.SQL(primary, `UPDATE pg_database SET datname = E'a\nb' WHERE datname = 'shop'`) // in any version
		const remedy = `ALTER DATABASE U&"a\000Ab" RENAME TO`
		for _, m := range s.Members {
			s.WaitQuery(m, `SELECT count(*) FROM pg_database WHERE datname = E'a\nb'`, "1")
		}
		checkRefused(s, "line break", "backup", "now")
		s.WaitOutput(remedy, "list")
		s.MustPghactl("backup", "now", "--logical")
		s.SQL(primary, remedy+" shop")
		s.WaitBackups(2) // the failed one is repeated
	})
	s.Step("timeouts and another role", func(s *harness.Scenario) {
		// The test's own sessions must outlast the settings.
		for _, m := range s.Members {
			s.SQL(m, "SELECT 1")
		}
		s.SQL(primary, `ALTER DATABASE postgres SET idle_session_timeout = '100ms';
			ALTER DATABASE postgres SET statement_timeout = '100ms';
			ALTER DATABASE postgres SET role = tenant; ALTER DATABASE shop SET role = tenant`)
		for _, m := range s.Members {
			s.WaitQuery(m, "SELECT count(*) FROM pg_db_role_setting WHERE 'role=tenant' = ANY (setconfig)", "2")
		}
		s.MustPghactl("backup", "now")
		s.MustPghactl("backup", "now", "--logical")
	})
}
