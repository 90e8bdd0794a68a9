//go:build integration

package settings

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

// TestEnvironment_IsInherited checks that the agent's environment is passed to PostgreSQL, archive_command and initdb,
// except for PGHOST, which is passed to scripts only.
func TestEnvironment_IsInherited(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	parameters := harness.ArchiveTo(t, archive)
	parameters["archive_command"] = `cp %p ` + archive + `/"$PGBACKREST_STANZA.$PGHOST.%f"`
	s := harness.New(t, cluster.Options{Parameters: parameters, Env: func(string) []string {
		return []string{"PGBACKREST_STANZA=main", "PGHOST=nowhere", "PGSSLROOTCERT=/nowhere", "LC_ALL=C.UTF-8"}
	}, Config: func(_ string, config map[string]any) {
		config["bootstrap"].(map[string]any)["initdb"] = []any{map[string]any{"encoding": "UTF8"}, "data-checksums"}
		config["postgresql"].(map[string]any)["callbacks"] = map[string]any{"on_start": `sh -c 'touch ` + archive + `/"started.$PGHOST"'`}
	}})
	primary := s.WaitStable()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a callback to run with PGHOST set", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(archive, "started.nowhere"))
		return err == nil, fmt.Sprint(err)
	}))
	for _, statement := range []string{"CREATE TABLE to_archive ()", "SELECT pg_switch_wal()"} {
		_, err := primary.SQLOnce(s.Ctx, statement)
		s.Must(err)
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a file in the archive", func(context.Context) (bool, string) {
		names, err := filepath.Glob(filepath.Join(archive, "*"))
		return err == nil && len(names) > 0 && strings.HasPrefix(filepath.Base(names[0]), "main..0000"),
			strings.Join(names, " ")
	}))
	locale, err := primary.SQLOnce(s.Ctx, "SELECT datcollate || ' ' || datctype || ' ' || current_setting('lc_messages') FROM pg_database WHERE datname = 'postgres'")
	s.Must(err)
	if want := "C.UTF-8 C.UTF-8 C"; locale != want {
		s.Errorf("the new cluster has locale %q, want %q", locale, want)
	}
}

// TestProblems_LatentMisconfiguration checks that `pghactl list` reports problems that a healthy cluster would not
// otherwise reveal: an overridden setting, a failing archive, and a password and a privilege that only the next
// failover needs. Each report must include the remedy and disappear once the remedy is applied.
func TestProblems_LatentMisconfiguration(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	s := harness.New(t, cluster.Options{Parameters: harness.ArchiveTo(t, archive), Config: harness.AddRewindRole})
	primary := s.WaitStable()
	do := func(m *cluster.Member, statement string) {
		s.Helper()
		_, err := m.SQLOnce(s.Ctx, statement)
		s.Must(err)
	}
	waitCleared := func(want string) {
		s.Helper()
		s.Must(s.WaitFor(s.Ctx, 90*time.Second, fmt.Sprintf("pghactl list to stop reporting %q", want),
			func(context.Context) (bool, string) {
				out, err := s.Pghactl("list")
				return err == nil && !strings.Contains(strings.ToLower(strings.Join(strings.Fields(out), " ")), want),
					fmt.Sprint(out, err)
			}))
	}
	s.Step("setting overridden by ALTER SYSTEM", func(s *harness.Scenario) {
		do(primary, "ALTER SYSTEM SET work_mem = '5MB'")
		s.Patch(harness.Parameters(map[string]any{"work_mem": "64MB"}))
		s.WaitOutput("alter system reset work_mem", "list")
		do(primary, "ALTER SYSTEM RESET work_mem")
		do(primary, "SELECT pg_reload_conf()")
		waitCleared("alter system reset work_mem")
		s.WaitSetting(primary, "work_mem", "64MB")
	})
	s.Step("value rejected by PostgreSQL", func(s *harness.Scenario) {
		s.Patch(harness.Parameters(map[string]any{"bgwriter_delay": "1h"}))
		s.WaitOutput("bgwriter_delay: postgresql rejects", "list")
		s.Patch(harness.Parameters(map[string]any{"bgwriter_delay": "100ms"}))
		waitCleared("bgwriter_delay: postgresql rejects")
	})
	s.Step("failing archive_command", func(s *harness.Scenario) {
		s.Patch(harness.Parameters(map[string]any{"archive_command": "false"}))
		s.WaitSetting(primary, "archive_command", "false")
		do(primary, "CREATE TABLE to_archive ()")
		do(primary, "SELECT pg_switch_wal()")
		s.WaitOutput("archive_command is failing for", "list")
		s.Patch(harness.Parameters(map[string]any{"archive_command": "true"}))
		waitCleared("archive_command is failing for")
	})
	s.Step("missing privilege for pg_rewind and wrong replication password", func(s *harness.Scenario) {
		secret, err := primary.SQLOnce(s.Ctx, "SELECT rolpassword FROM pg_authid WHERE rolname = 'replicator'")
		s.Must(err)
		do(primary, "ALTER ROLE replicator PASSWORD 'another'")
		do(primary, "REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder")
		for _, m := range s.Members {
			s.Reload(m)
		}
		s.WaitOutput("password authentication failed for role replicator", "list")
		s.WaitOutput("grant execute on function pg_catalog.pg_read_binary_file(text) to", "list")
		do(primary, "ALTER ROLE replicator PASSWORD '"+secret+"'")
		do(primary, "GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO rewinder")
		waitCleared("would fail")
	})
	s.Step("a reload applies a new replication password", func(s *harness.Scenario) {
		standby := s.Others(primary)[0]
		do(primary, "ALTER ROLE replicator PASSWORD 'a new one'")
		for _, m := range s.Members {
			s.Must(m.Reconfigure(func(config map[string]any) {
				authentication := config["postgresql"].(map[string]any)["authentication"].(map[string]any)
				authentication["replication"].(map[string]any)["password"] = "a new one"
			}))
			s.Reload(m)
		}
		streams := "SELECT coalesce(string_agg(pid::text, ','), '') FROM pg_stat_replication WHERE application_name = '" + standby.Name + "'"
		before := s.SQL(primary, streams)
		do(primary, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, standby.Name+" to stream again", func(ctx context.Context) (bool, string) {
			now, err := primary.SQL(ctx, streams)
			return err == nil && now != "" && now != before, fmt.Sprint(now, err)
		}))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "no pending agent restart to be reported", func(context.Context) (bool, string) {
			out, err := s.Pghactl("list")
			return err == nil && !strings.Contains(out, "password") && !strings.Contains(out, "postgresql.authentication") &&
					!strings.Contains(out, "[agent_restart_required]"),
				fmt.Sprint(out, err)
		}))
	})
}
