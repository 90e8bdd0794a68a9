package doctor

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// patroniSource starts a server whose files are arranged as Patroni does it.
func patroniSource(t *testing.T) (s *pgtest.Server, appendTo func(file, text string)) {
	t.Helper()
	s = pgtest.Start(t, "max_connections=150", "wal_level=logical")
	appendTo = func(file, text string) {
		t.Helper()
		old, _ := os.ReadFile(file) // the file may be new
		if err := os.WriteFile(file, append(old, text+"\n"...), 0o600); err != nil {
			t.Fatal(err)
		}
		pgtest.Chown(t, file)
	}
	main := filepath.Join(s.DataDir, "postgresql.conf")
	if err := os.Rename(main, filepath.Join(s.DataDir, "postgresql.base.conf")); err != nil {
		t.Fatal(err)
	}
	appendTo(main, "include 'postgresql.base.conf'\nshared_preload_libraries = 'bg_mon,pg_stat_statements'\n"+
		"ssl_cert_file = '/run/certs/server.crt'\nlog_directory = '../pg_log'\narchive_command = 'wal-g'\nwork_mem = '9MB'")
	s.SQL(t, "ALTER ROLE postgres PASSWORD 'super'")
	s.SQL(t, "CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'repl'")
	return s, appendTo
}

// wantFindings checks that the source has exactly these findings, each given as its beginning and parts of its text.
func wantFindings(t *testing.T, s *pgtest.Server, archiveOnly bool, want ...string) {
	t.Helper()
	superuser, err := pgx.ParseConfig(s.DSN() + " password=super")
	if err != nil {
		t.Fatal(err)
	}
	report, err := SourceCheck{
		Superuser: superuser, ReplicationUser: "replicator", ReplicationPassword: "repl", ArchiveOnly: archiveOnly,
		BinDir: pgtest.BinDir(t), TempDir: pgtest.Dir(t), Runner: proc.Runner{Credential: pgtest.Credential(t), Log: zap.NewNop()},
	}.Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range report.Findings {
		text := fmt.Sprintf("%s %s: %s; %s", f.Severity, f.Code, f.Summary, f.Remedy)
		i := slices.IndexFunc(want, func(parts string) bool {
			return !slices.ContainsFunc(strings.Split(parts, "|"), func(part string) bool { return !strings.Contains(text, part) })
		})
		if i < 0 || !slices.Contains(SourceChecks(), string(f.Code)) {
			t.Errorf("unexpected finding: %s", text)
			continue
		}
		want = slices.Delete(want, i, i+1)
	}
	for _, missing := range want {
		t.Errorf("missing finding: %s", missing)
	}
}

func TestSourceCheck_NamesEachProblem(t *testing.T) {
	s, appendTo := patroniSource(t)
	expected := []string{
		"warning library|bg_mon", `warning parameters|shared_preload_libraries: "pg_stat_statements"`,
		"warning parameters|wal_level: logical, max_connections: 150", "info parameters|also sets work_mem;",
	}
	wantFindings(t, s, true, slices.Clone(expected)...)

	outside := filepath.Join(pgtest.Dir(t), "site.conf")
	appendTo(outside, "jit = off")
	appendTo(filepath.Join(s.DataDir, "postgresql.base.conf"), "lc_time = 'xx_XX'\ninclude '"+outside+"'")
	for _, statement := range []string{
		"ALTER SYSTEM SET shared_preload_libraries = pgnodemx", "ALTER SYSTEM SET archive_command = 'envdir x wal-g'",
		"ALTER SYSTEM SET maintenance_work_mem = '99MB'", "ALTER ROLE postgres PASSWORD NULL",
		"ALTER ROLE replicator PASSWORD 'md5" + strings.Repeat("0", 32) + "'",
		"CREATE ROLE shop LOGIN PASSWORD 'md5" + strings.Repeat("0", 32) + "'",
		"ALTER ROLE shop SET session_preload_libraries = set_user_x",
		"SELECT pg_create_logical_replication_slot('feed', 'pgoutput')",
		"CREATE TABLESPACE big LOCATION '" + pgtest.Dir(t) + "'",
		"CREATE DATABASE shop TEMPLATE template0 ENCODING UTF8 LOCALE 'C'",
	} {
		s.SQL(t, statement)
	}
	old, current := `FROM "C"`, `FROM "C"`
	if s.SQL(t, pgtest.HasICU) == "t" {
		old, current = "(provider = icu, locale = 'en', version = '1.0')", "(provider = icu, locale = 'de')"
		expected = append(expected, "critical collation|version 1.0 of collation en|(database shop)")
	}
	for _, statement := range []string{
		"CREATE COLLATION old " + old, "CREATE COLLATION new " + current,
		"CREATE EXTENSION hstore", "CREATE EXTENSION citext", "CREATE EXTENSION pg_trgm",
		"CREATE UNLOGGED TABLE cache (a text COLLATE old UNIQUE, b text COLLATE new UNIQUE, c hstore)",
		"UPDATE pg_extension SET extname = extname || '_x' WHERE extname IN ('hstore', 'citext')",
		"UPDATE pg_proc SET probin = '$libdir/pg_trgm-0' WHERE proname = 'similarity'",
		"UPDATE pg_database SET datctype = 'xx_XX' WHERE datname = 'template0'",
	} {
		if _, err := pgtest.Query(t.Context(), s.DSN()+" dbname=shop", statement); err != nil {
			t.Fatal(err)
		}
	}
	wantFindings(t, s, false, append(expected,
		"critical library|postgresql.auto.conf|pgnodemx|ALTER SYSTEM RESET shared_preload_libraries",
		"critical setting|ALTER SYSTEM RESET archive_command", "critical setting|lc_time in postgresql.base.conf",
		"critical setting|site.conf", `critical role|"postgres" has no password`, `critical role|"replicator" has an MD5`,
		"warning password|shop", "critical library|set_user_x", "warning slot|feed", "critical tablespace",
		"critical unlogged|public.cache", "critical extension|hstore_x",
		"warning extension|citext_x", "critical library|pg_trgm-0", "critical locale|xx_XX",
		"critical replication|hostssl replication replicator", // the server has no TLS
	)...)
}
