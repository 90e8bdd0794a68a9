package dump_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/dump/dumptest"
	"github.com/pgha/pgha/internal/feature/backup/dump/worker"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The test binary is also pgha-dump, without the cloud drivers.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "pgha-dump" {
		os.Exit(worker.Main(os.Args[1:], os.Stdout, os.Stderr, func(context.Context, *url.URL) (worker.Store, error) {
			return nil, errors.ErrUnsupported
		}))
	}
	pgtest.Main(m)
}

func program(t *testing.T) string {
	t.Helper()
	self, err := os.Executable()
	path := filepath.Join(t.TempDir(), "pgha-dump")
	if err = errors.Join(err, os.Symlink(self, path)); err != nil {
		t.Fatal(err)
	}
	return path
}

// newFixture marks the test as parallel and returns a fixture and the directory of its dumps.
func newFixture(t *testing.T) (*dumptest.Fixture, string) {
	t.Helper()
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "dumps")
	return dumptest.New(t, program(t), "file://"+dir), dir
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got error %v, want %q", err, text)
	}
}

func TestDump_Directory(t *testing.T) {
	t.Parallel()
	dumptest.Run(t, program(t), "file://"+t.TempDir()+"/dumps", 1)
}

// processes returns the IDs of the processes whose command line matches, among those that use the fixture's server.
func processes(f *dumptest.Fixture, command string) (pids []int) {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		cmdline, _ := os.ReadFile(dir + "/cmdline")
		env, _ := os.ReadFile(dir + "/environ")
		if strings.HasPrefix(string(cmdline), command) && strings.Contains(string(env), fmt.Sprint("PGPORT=", f.Server.Port)) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			pids = append(pids, pid)
		}
	}
	return pids
}

func TestDump_InterruptedDumpIsNotCounted(t *testing.T) {
	f, _ := newFixture(t)
	good := f.Dump(t, 1)
	unblock := func(b dumptest.Blocked) {
		t.Helper()
		pgtest.Wait(t, "pg_dump to exit", func() (bool, string) {
			left := processes(f, f.Source.BinDir)
			return len(left) == 0, fmt.Sprint(left)
		})
		b.Unlock()
		pgtest.Wait(t, "its session to end", func() (bool, string) {
			n := f.Server.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgha-dump'")
			return n == "0", n
		})
		f.Want(t, dumpapi.Complete, good.Name)
	}

	canceled := f.Block(t)
	canceled.Cancel()
	if err := <-canceled.Done; !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v after canceling", err)
	}
	unblock(canceled)
	f.Want(t, dumpapi.Incomplete)

	killed := f.Block(t)
	pids := processes(f, f.Client.Program)
	if len(pids) != 1 || len(processes(f, f.Source.BinDir)) != 1 {
		t.Fatalf("pgha-dump has the process IDs %v, pg_dump %v", pids, processes(f, f.Source.BinDir))
	}
	if err := syscall.Kill(pids[0], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	wantError(t, <-killed.Done, "signal: killed")
	unblock(killed)
	left := f.Names(t, dumpapi.Incomplete)
	if len(left) != 1 {
		t.Fatalf("incomplete dumps after SIGKILL: %v", left)
	}
	if out, err := f.Shell(t, `pgha-dump cat "$@"`, f.To, left[0]); err == nil || !strings.Contains(out, "is incomplete") {
		t.Errorf("cat of an incomplete dump: %v: %s", err, out)
	}

	next := f.Dump(t, 2)
	f.Want(t, dumpapi.Complete, good.Name, next.Name)
	f.Want(t, dumpapi.Incomplete)
}

// A restored copy has the scope and the system identifier of the original.
func TestDump_CopyRemovesNoDumpOfTheOriginal(t *testing.T) {
	f, _ := newFixture(t)
	old := f.Dump(t, 1) // as an older version names it
	original, copied := dump.Writer{ID: "original", LastWithoutID: old.Name}, dump.Writer{ID: "copy"}
	want := func(dumps ...dump.Result) {
		t.Helper()
		var names []string
		for _, d := range dumps {
			names = append(names, d.Name)
		}
		f.Want(t, dumpapi.Complete, slices.Sorted(slices.Values(names))...)
	}
	by := func(w dump.Writer, keep int) dump.Result {
		f.Source.Writer = w
		return f.Dump(t, keep)
	}
	first := by(original, 2)
	by(copied, 1)
	other := by(copied, 1)
	want(old, first, other)
	want(first, other, by(original, 2))
}

func TestWriter_OwnsNoLaterDumpWithoutID(t *testing.T) {
	const suffix = "-a2a2bf6b" // as older versions derived it
	owns := dump.Writer{ID: "a", LastWithoutID: "2" + suffix}.Owns("main", "7")
	if !owns("1"+suffix) || !owns("2"+suffix) || owns("3"+suffix) || owns("1-00000000") {
		t.Error("the cluster must own the dumps with that suffix up to its last one")
	}
}

func TestDump_StallEndsTheDump(t *testing.T) {
	f, _ := newFixture(t)
	f.Client.StallTimeout = 4 * time.Second
	wantError(t, <-f.Block(t).Done, "no progress for 4s")
	f.Want(t, dumpapi.Complete)
}

func TestDump_NamesTheLockThatBlocksIt(t *testing.T) {
	f, _ := newFixture(t)
	f.Source.LockTimeout = 3 * time.Second
	err := <-f.Block(t).Done
	holder := f.Server.SQL(t, "SELECT pid FROM pg_locks WHERE granted AND relation = 'locked'::regclass")
	wantError(t, err, "lock on public.locked; end its holder with SELECT pg_terminate_backend("+holder+")")
}

// The owner of a database can choose its encoding and that of its clients.
func TestDump_UnusualEncodings(t *testing.T) {
	f, _ := newFixture(t)
	f.SQL(t, "postgres", "CREATE DATABASE shop ENCODING 'UTF8' LOCALE 'C' TEMPLATE template0")
	f.SQL(t, "shop", "CREATE TABLE prices AS SELECT chr(8364)") // the euro sign
	f.SQL(t, "postgres", "ALTER DATABASE shop SET client_encoding = 'LATIN1'")
	f.SQL(t, "postgres", "CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
	f.SQL(t, "latin", `CREATE DATABASE U&"caf\00E9"`) // not valid in UTF-8
	if result := f.Dump(t, 1); result.Databases != 4 {
		t.Errorf("dumped %d databases, want 4", result.Databases)
	}
}

func TestDump_FullDiskKeepsTheLastDump(t *testing.T) {
	f, dir := newFixture(t)
	pgtest.MountTmpfs(t, filepath.Dir(dir), "256k")
	good := f.Dump(t, 1)
	f.Server.SQL(t, "CREATE TABLE big AS SELECT sha512(i::text::bytea) FROM generate_series(1, 20000) i")
	_, err := f.Client.Dump(t.Context(), f.Source, f.To, 1, func(dump.Progress) {})
	wantError(t, err, "no space left on device")
	f.Want(t, dumpapi.Complete, good.Name)
	f.Want(t, dumpapi.Incomplete)
}

func TestRetention_IgnoresDamagedDumpsAndOtherClusters(t *testing.T) {
	f, dir := newFixture(t)
	good, truncated := f.Dump(t, 2), f.Dump(t, 2)
	if err := os.Truncate(filepath.Join(dir, truncated.Name, "databases/postgres.sql.gz"), 10); err != nil {
		t.Fatal(err)
	}
	pgtest.MakeFiles(t, dir, "2020/notes.txt")
	next := f.Dump(t, 2)
	f.Want(t, dumpapi.Complete, good.Name, next.Name)
	f.Want(t, dumpapi.Damaged, truncated.Name)
	out, err := f.Shell(t, `pgha-dump cat "$@" >/dev/null`, f.To, truncated.Name, "postgres")
	if err == nil || !strings.Contains(out, "does not match the checksum") {
		t.Errorf("cat of a truncated file: %v: %s", err, out)
	}

	f.Source.Scope = "copy"
	if copied := f.Dump(t, 1); copied.Removed != 0 {
		t.Errorf("a copy of the cluster removed %d dumps", copied.Removed)
	}
	f.Source.Scope = "main"
	if last := f.Dump(t, 1); last.Removed != 3 || len(f.Names(t, dumpapi.Complete)) != 2 {
		t.Errorf("removed %d dumps and left %v", last.Removed, f.Names(t, dumpapi.Complete))
	}
	if _, err := os.Stat(filepath.Join(dir, "2020/notes.txt")); err != nil {
		t.Error(err)
	}
}

func TestGlobals_LoadIntoRunningClusterAndKeepAgentPasswords(t *testing.T) {
	f, _ := newFixture(t)
	f.Source.AgentRoles = []string{"postgres", `Repli"cator`}
	const passwords = `ALTER ROLE postgres PASSWORD 'md5%[1]s'; ALTER ROLE "Repli""cator" PASSWORD 'md5%[1]s';
		ALTER ROLE app PASSWORD 'md5%[1]s';`
	dumped, current := strings.Repeat("a", 32), strings.Repeat("b", 32)
	f.SQL(t, "postgres", `CREATE ROLE "Repli""cator"; CREATE ROLE app; CREATE ROLE "$role$";`+fmt.Sprintf(passwords, dumped))
	name := f.Dump(t, 1).Name
	f.SQL(t, "postgres", `DROP ROLE "$role$";`+fmt.Sprintf(passwords, current))
	f.Restore(t, name)
	got := f.SQL(t, "postgres", `SELECT rolname, right(rolpassword, 1) FROM pg_authid WHERE rolname !~ '^pg_' ORDER BY 1`)
	if want := "$role$|\nRepli\"cator|b\napp|a\npostgres|b"; got != want {
		t.Errorf("roles and passwords:\n%s\nwant:\n%s", got, want)
	}
}

// Any role can put line breaks, quotes and SQL into its own settings.
func TestGlobals_SettingsOfARoleAreNotExecuted(t *testing.T) {
	f, _ := newFixture(t)
	f.Source.AgentRoles = []string{"postgres"}
	f.SQL(t, "postgres", `CREATE ROLE app LOGIN; SET ROLE app;
		ALTER ROLE app SET application_name = E'x\nCREATE ROLE postgres;\nALTER ROLE x WITH y';
		ALTER ROLE app SET default_tablespace = '; ALTER ROLE app SUPERUSER; --';
		ALTER ROLE app SET default_text_search_config = E'"\n\\! false\n:pgha_agent_roles"'`)
	const query = `SELECT rolsuper, rolconfig FROM pg_roles WHERE rolname = 'app'`
	want, name := f.SQL(t, "postgres", query), f.Dump(t, 1).Name
	f.SQL(t, "postgres", "DROP ROLE app")
	f.Restore(t, name)
	if got := f.SQL(t, "postgres", query); got != want {
		t.Errorf("the restored role is\n%s\nwant\n%s", got, want)
	}
}

func TestGlobals_TruncatedFileChangesNothing(t *testing.T) {
	f, _ := newFixture(t)
	f.Source.AgentRoles = []string{"postgres"}
	f.SQL(t, "postgres", "ALTER ROLE postgres CONNECTION LIMIT 7")
	name := f.Dump(t, 1).Name
	f.SQL(t, "postgres", "ALTER ROLE postgres CONNECTION LIMIT 8")
	out, _ := f.Shell(t, `pgha-dump cat "$@" | gunzip | sed '/CONNECTION LIMIT 7/q' | psql -v ON_ERROR_STOP=1 -d postgres`, f.To, name)
	got := f.SQL(t, "postgres", "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'postgres'")
	if got != "8" || !strings.Contains(out, "ALTER ROLE") {
		t.Errorf("the agent's role has the connection limit %s, want 8; psql printed: %s", got, out)
	}
}

func TestDump_SelectedDatabasesInCustomFormat(t *testing.T) {
	f, _ := newFixture(t)
	f.Source.Databases, f.Source.Custom = []string{"shop"}, true
	_, err := f.Client.Dump(t.Context(), f.Source, f.To, 1, func(dump.Progress) {})
	wantError(t, err, `database "shop" does not exist`)

	f.SQL(t, "postgres", "CREATE DATABASE shop")
	f.SQL(t, "shop", "CREATE TABLE orders AS SELECT 7")
	first := f.Dump(t, 1)
	var last dump.Progress
	result, err := f.Client.Dump(t.Context(), f.Source, f.To, 2, func(p dump.Progress) { last = p })
	if err != nil || result.Databases != 1 || last.Expected != first.SQLBytes || !strings.Contains(last.Message, "shop (1 of 1)") {
		t.Fatalf("%v, result %+v, progress %+v", err, result, last)
	}
	f.SQL(t, "postgres", "DROP DATABASE shop")
	out, err := f.Shell(t, `pgha-dump cat "$@" | pg_restore --exit-on-error --create -d postgres`, f.To, result.Name, "shop")
	if err != nil || f.SQL(t, "shop", "TABLE orders") != "7" {
		t.Errorf("pg_restore: %v: %s", err, out)
	}
}

// Any role with CREATEDB can choose these names.
func TestDump_UnusualDatabaseNames(t *testing.T) {
	f, _ := newFixture(t)
	names := []string{"a\nb", "c\rd", "-e", "f=g", `h'"\`, "../i"}
	for _, name := range names {
		f.SQL(t, "postgres", "CREATE DATABASE new")
		f.SQL(t, "new", "CREATE TABLE orders AS SELECT 7")
		f.SQL(t, "postgres", "UPDATE pg_database SET datname = $$"+name+"$$ WHERE datname = 'new'") // in any version
	}
	result := f.Dump(t, 1)
	if result.Databases != len(names)+1 {
		t.Fatalf("dumped %d databases, want %d", result.Databases, len(names)+1)
	}
	const load = `pgha-dump cat "${@:2}" | gunzip | psql -d "$1"`
	if out, err := f.Shell(t, load, "postgres", f.To, result.Name, names[0]); err == nil ||
		!strings.Contains(out, "Create a database") {
		t.Errorf("loading into postgres: %v: %s", err, out)
	}
	f.SQL(t, "postgres", "CREATE DATABASE renamed")
	if out, err := f.Shell(t, load, "renamed", f.To, result.Name, names[0]); err != nil ||
		f.SQL(t, "renamed", "TABLE orders") != "7" {
		t.Errorf("loading into a new database: %v: %s", err, out)
	}
}

func TestCheck_ReportsUnusableDestination(t *testing.T) {
	f, dir := newFixture(t)
	for to, message := range map[string]string{
		"file://" + dir + "/not/mounted": "no such file or directory",
		"file://relative/path":           "invalid destination",
		"ftp://host/path":                "use s3://BUCKET/PATH",
	} {
		wantError(t, f.Client.Check(t.Context(), to), message)
	}
	wantError(t, dump.Client{}.Check(t.Context(), f.To), "could not find pgha-dump")
}
