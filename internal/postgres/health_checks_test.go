package postgres

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The subtests share one server and cover the periodic checks of parameters, archiving and logins.
func TestHealthChecks_ReportLatentProblems(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	t.Run("removed parameter", func(t *testing.T) { n.removesRestartParameter(t) })
	t.Run("passwords", func(t *testing.T) { n.normalizesPasswords(t) })
	t.Run("settings", func(t *testing.T) { n.overridden(t) })
	t.Run("archive", func(t *testing.T) { n.archiverFails(t) })
	t.Run("logins", func(t *testing.T) { n.loginsFail(t) })
}

// wantFinding waits until find returns exactly one message that contains all the substrings. Without substrings, it
// waits until there is no message.
func wantFinding(t *testing.T, find func() ([]problem.Problem, error), words ...string) {
	t.Helper()
	pgtest.Wait(t, fmt.Sprintf("one finding with %q", words), func() (bool, string) {
		found, err := find()
		ok := err == nil && len(found) == min(1, len(words))
		for _, w := range words {
			ok = ok && strings.Contains(found[0].String(), w)
		}
		return ok, fmt.Sprintf("%q, %v", found, err)
	})
}

// PostgreSQL lists a removed parameter that needs a restart as an error without a file.
func (n *node) removesRestartParameter(t *testing.T) {
	n.pm.Stop()
	p := n.parameters()
	p["max_files_per_process"] = "900"
	n.configure(ConfigSpec{Parameters: p})
	n.launch()
	n.configure(ConfigSpec{Parameters: n.parameters()})
	n.pm.Reload()
	if got := n.sql("SELECT count(*) FROM pg_file_settings WHERE sourcefile IS NULL"); got != "1" {
		t.Fatalf("the server lists %s removed parameters", got)
	}
	if o, err := n.Checks.Overridden(t.Context()); err != nil || len(o.Global)+len(o.Unloadable) > 0 {
		t.Errorf("got %+v, %v", o, err)
	}
	n.waitFor("a pending restart", func(o Observation) bool { return len(o.PendingRestart) == 1 })
	n.pm.Stop()
	n.launch()
}

func (n *node) overridden(t *testing.T) {
	p := n.parameters()
	maps.Copy(p, map[string]string{
		"work_mem": "64MB", "archive_command": "false", "deadlock_timeout": "2s", "track_io_timing": "yes",
		"random_page_cost": "1.50", "wal_compression": "true", "effective_cache_size": "1GB",
	})
	n.configure(ConfigSpec{Parameters: p})
	n.pm.Reload()
	standing := func() ([]problem.Problem, error) {
		o, err := n.Checks.Overridden(t.Context())
		return append(o.Global, o.Unloadable...), err
	}
	wantFinding(t, standing)
	for _, same := range []string{
		"work_mem = '65536kB'", "deadlock_timeout = 2000", "track_io_timing = on", "random_page_cost = 1.5",
		"wal_compression = on", "effective_cache_size = 131072",
	} {
		n.sql("ALTER SYSTEM SET " + same)
	}
	wantFinding(t, standing)
	n.sql("ALTER SYSTEM SET work_mem = '4MB'")
	wantFinding(t, standing, `work_mem: the configured value "64MB" is overridden by "4MB"`,
		"postgresql.auto.conf, line ", "ALTER SYSTEM RESET work_mem")
	n.sql("ALTER SYSTEM RESET ALL")
	n.sql("ALTER SYSTEM SET archive_command = 'KEY=secret send %p'")
	wantFinding(t, standing, `archive_command: the configured value "<secret>" is overridden by "<secret>"`)
	n.sql("ALTER SYSTEM RESET ALL")
	n.sql("ALTER SYSTEM SET max_connections = 77")
	wantFinding(t, standing, `max_connections: the value "77" from ALTER SYSTEM has no effect`,
		"edit-config -p max_connections=")
	n.sql("ALTER SYSTEM RESET ALL")
	n.sql("ALTER ROLE ALL SET work_mem = '5MB'")
	wantFinding(t, standing, "work_mem", `"5MB"`, "ALTER ROLE ALL RESET work_mem")
	n.sql("ALTER ROLE ALL RESET ALL")
	n.sql("ALTER DATABASE template1 SET work_mem = '6MB'")
	wantFinding(t, standing)
	if o, err := n.Checks.Overridden(t.Context()); err != nil || len(o.Scoped["work_mem"]) != 1 ||
		!strings.Contains(o.Scoped["work_mem"][0].String(), `ALTER DATABASE "template1" RESET work_mem`) {
		t.Errorf("per-database override: %v, %v", o.Scoped, err)
	}
	original, err := os.OpenFile(n.Data.Path("postgresql.base.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = original.Close() }()
	for _, step := range []struct {
		line  string
		words []string
	}{
		{"max_worker_processes = 31", []string{
			"max_worker_processes", "postgresql.base.conf, line ", `"31"`, "edit-config -p max_worker_processes=31",
		}},
		{"max_worker_processes = 3", nil},
		{"no_such_setting = 3", []string{"no_such_setting", "postgresql.base.conf, line ", "ignores all configuration changes"}},
	} {
		if _, err := original.WriteString("\n" + step.line + "\n"); err != nil {
			t.Fatal(err)
		}
		wantFinding(t, standing, step.words...)
	}
}

func (n *node) archiverFails(t *testing.T) {
	n.pm.Stop()
	if err := os.WriteFile(n.Data.Path("postgresql.base.conf"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	p := n.parameters()
	p["archive_mode"], p["archive_command"] = "on", fmt.Sprintf("while test -e %q; do sleep 0.1; done; test -e %q",
		n.Data.Path("hang"), n.Data.Path("archive"))
	n.configure(ConfigSpec{Parameters: p})
	n.launch()
	archiver := func() ([]problem.Problem, error) {
		return n.Archive.ArchiverProblem(t.Context(), n.pm.LogFile())
	}
	wantFinding(t, archiver)
	n.sql("SELECT pg_switch_wal()")
	wantFinding(t, archiver, "archive_command is failing for 0000", "it failed with exit code 1", "at least 1MB of WAL")
	if err := os.WriteFile(n.Data.Path("archive"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	n.fillSegment() // after repeated failures, the archiver sleeps until the next file
	wantFinding(t, archiver)
	// archive_command blocks while this file exists.
	if err := os.WriteFile(n.Data.Path("hang"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	segments, err := filepath.Glob(n.Data.Path("pg_wal", "00000001????????????????"))
	if err != nil || len(segments) == 0 {
		t.Fatalf("no segments in pg_wal: %v", err)
	}
	// Use an existing segment, because the archiver removes orphaned status files.
	left, old := n.Data.Path("pg_wal", "archive_status", filepath.Base(segments[0])+".ready"), time.Now().Add(-time.Hour)
	if err := os.WriteFile(left, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(left, old, old); err != nil {
		t.Fatal(err)
	}
	wantFinding(t, archiver, "archive_command is hanging or cannot keep up", "nothing has been archived since")
	for _, path := range []string{left, n.Data.Path("hang")} {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
	p["archive_command"] = ""
	n.configure(ConfigSpec{Parameters: p})
	n.pm.Reload()
	n.fillSegment()
	n.fillSegment()
	wantFinding(t, archiver, "archive_command is not set", "at least 2MB of WAL")
}

func (n *node) fillSegment() {
	n.t.Helper()
	n.sql("CREATE TABLE IF NOT EXISTS filled (); DROP TABLE filled")
	n.sql("SELECT pg_switch_wal()")
}

func (n *node) loginsFail(t *testing.T) {
	trusting := append([]string{"local all all trust"}, testHBA[1:]...)
	if _, err := n.Config.WriteConfig(ConfigSpec{Parameters: n.parameters(), HBA: trusting}); err != nil {
		t.Fatal(err)
	}
	n.pm.Reload()
	access := func() ([]problem.Problem, error) {
		return n.Checks.CheckAccess(t.Context(), n.source(), true, true), nil
	}
	wantFinding(t, access)
	for _, withhold := range []bool{true, false} { // the agent's own line in pg_hba.conf needs no action
		if changed, err := n.Config.WithholdWAL(withhold); err != nil || !changed {
			t.Fatalf("pg_hba.conf was not changed: %v", err)
		}
		n.pm.Reload()
		wantFinding(t, func() ([]problem.Problem, error) {
			conn, err := n.Checks.sources.connectReplication(t.Context(), n.source())
			if err == nil {
				_ = conn.Close(t.Context())
			}
			if (err != nil) != withhold {
				return nil, errors.New("the reload has not taken effect")
			}
			return n.Checks.CheckAccess(t.Context(), n.source(), false, true), nil
		})
	}
	n.sql("REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text), pg_ls_dir(text, boolean, boolean) FROM rewinder")
	wantFinding(t, access, "pg_rewind would fail",
		"GRANT EXECUTE ON FUNCTION pg_catalog.pg_ls_dir(text, boolean, boolean), "+
			"pg_catalog.pg_read_binary_file(text) TO \"rewinder\"")
	n.sql("GRANT EXECUTE ON FUNCTION pg_read_binary_file(text), pg_ls_dir(text, boolean, boolean) TO rewinder")
	for role, words := range map[string]string{
		"repl": "base backups and replication", "rewinder": "pg_rewind", "postgres": "TCP connections",
	} {
		was := n.sql("SELECT rolpassword FROM pg_authid WHERE rolname = '" + role + "'")
		local := "host=" + filepath.Dir(n.opt.DataDir) + " port=" + fmt.Sprint(n.Options().Port) + " user=postgres dbname=postgres"
		for _, step := range []struct {
			password string
			words    []string
		}{{"another", []string{"password authentication failed for role " + role + ":", words, "ALTER ROLE"}}, {was, nil}} {
			if _, err := pgtest.Query(t.Context(), local, "ALTER ROLE "+role+" PASSWORD '"+step.password+"'"); err != nil {
				t.Fatal(err)
			}
			wantFinding(t, access, step.words...)
		}
	}
	wantFinding(t, func() ([]problem.Problem, error) { return n.Checks.ExpiringPasswords(t.Context()) })
	risks := func() ([]problem.Problem, error) { return n.Checks.FailoverRisks(t.Context(), true) }
	wantFinding(t, risks)
	if n.major() >= 15 {
		n.sql("CREATE DATABASE sorted TEMPLATE template0 ENCODING 'UTF8' LOCALE_PROVIDER icu ICU_LOCALE 'en' LOCALE 'C'")
		n.sql("UPDATE pg_database SET datcollversion = '1' WHERE datname = 'sorted'")
		wantFinding(t, risks, "sorted", "REINDEX DATABASE")
		n.sql("DROP DATABASE sorted")
	}
	n.sql("ALTER ROLE repl VALID UNTIL '2001-02-03'")
	wantFinding(t, func() ([]problem.Problem, error) { return n.Checks.ExpiringPasswords(t.Context()) },
		"role repl,", "expires at 2001-02-03", `ALTER ROLE "repl" VALID UNTIL 'infinity'`)
	wantFinding(t, access, "password authentication failed for role repl:", "wrong or has expired", "VALID UNTIL 'infinity'")
	n.sql("ALTER ROLE repl VALID UNTIL 'infinity'")
	n.sql("ALTER ROLE repl NOREPLICATION")
	wantFinding(t, access, "role repl", "is not allowed to connect")
}
