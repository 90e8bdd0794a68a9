// Package dumptest holds the tests that every kind of destination must pass. They run real pg_dump and psql.
package dumptest

import (
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// Fixture is a server and a destination for its dumps.
type Fixture struct {
	Client dump.Client
	Server *pgtest.Server
	Source dump.Source
	To     string
}

// New starts an empty server. program is the path of pgha-dump.
func New(t testing.TB, program, to string) *Fixture {
	server := pgtest.Start(t)
	return &Fixture{
		Client: dump.Client{Runner: proc.Runner{Log: zap.NewNop()}, Program: program}, Server: server, To: to,
		Source: dump.Source{
			Scope: "main", BinDir: pgtest.BinDir(t), AgentRoles: []string{"postgres"},
			Env: []string{
				"PGHOST=127.0.0.1", "PGPORT=" + strconv.Itoa(server.Port), "PGUSER=postgres", "PGDATABASE=postgres",
			},
		},
	}
}

// Dump makes a dump and fails the test if that fails.
func (f *Fixture) Dump(t testing.TB, keep int) dump.Result {
	t.Helper()
	result, err := f.Client.Dump(t.Context(), f.Source, f.To, keep, func(dump.Progress) {})
	if err != nil || result.RetentionError != "" {
		t.Fatalf("dump: %v %s", err, result.RetentionError)
	}
	return result
}

// Names returns the names of the dumps with the given status, oldest first.
func (f *Fixture) Names(t testing.TB, status dumpapi.Status) (names []string) {
	t.Helper()
	all, err := f.Client.List(t.Context(), f.To)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		if s.Status == status {
			names = append(names, s.Name)
		}
	}
	return names
}

// Want fails the test unless exactly the given dumps have the status.
func (f *Fixture) Want(t testing.TB, status dumpapi.Status, names ...string) {
	t.Helper()
	if got := f.Names(t, status); !slices.Equal(got, names) {
		t.Fatalf("%s dumps are %v, want %v", status, got, names)
	}
}

// Shell runs a bash script with pgha-dump and PostgreSQL's programs in PATH, connected to the fixture's server.
func (f *Fixture) Shell(t testing.TB, script string, args ...string) (string, error) {
	cmd := exec.CommandContext(t.Context(), "bash",
		append([]string{"-eo", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Env = slices.Concat(cmd.Environ(), f.Source.Env,
		[]string{"PATH=" + filepath.Dir(f.Client.Program) + ":" + f.Source.BinDir + ":/usr/bin:/bin"})
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// SQL runs statements in a database and returns the output of psql.
func (f *Fixture) SQL(t testing.TB, database, sql string) string {
	t.Helper()
	out, err := f.Shell(t, `PGDATABASE=$1 psql -XAtq -v ON_ERROR_STOP=1 <<<"$2"`, database, sql)
	if err != nil {
		t.Fatalf("%s: %v: %s", sql, err, out)
	}
	return out
}

// Restore loads a database, or the globals if none is given, with the documented command.
func (f *Fixture) Restore(t testing.TB, name string, database ...string) {
	t.Helper()
	const script = `pgha-dump cat "$@" | gunzip | psql -v ON_ERROR_STOP=1 -d postgres`
	if out, err := f.Shell(t, script, append([]string{f.To, name}, database...)...); err != nil {
		t.Fatalf("restore %s %v: %v: %s", name, database, err, out)
	}
}

// Blocked is a dump whose pg_dump waits for a lock.
type Blocked struct {
	Cancel func()       // cancels the context of the dump
	Done   <-chan error // receives the result
	Unlock func()
}

// Block starts a dump that has stored the globals and waits for a table in the database postgres.
func (f *Fixture) Block(t testing.TB) Blocked {
	t.Helper()
	f.Server.SQL(t, "CREATE TABLE IF NOT EXISTS locked ()")
	conn, err := pgx.Connect(t.Context(), f.Server.DSN())
	if err != nil {
		t.Fatal(err)
	}
	unlock := func() { _ = conn.Close(context.Background()) }
	t.Cleanup(unlock)
	if _, err := conn.Exec(t.Context(), "BEGIN; LOCK locked"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := f.Client.Dump(ctx, f.Source, f.To, 1, func(dump.Progress) {})
		done <- err
	}()
	pgtest.Wait(t, "pg_dump to wait for the lock", func() (bool, string) {
		n := f.Server.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'")
		return n == "1", n + " sessions wait"
	})
	return Blocked{Cancel: cancel, Done: done, Unlock: unlock}
}

// Run tests the empty destination to. It writes a table of about megabytes after compression.
func Run(t *testing.T, program, to string, megabytes int) {
	const oddName = `a b/ü=%"?`
	f := New(t, program, to)
	if err := f.Client.Check(t.Context(), to); err != nil {
		t.Fatal(err)
	}
	f.Want(t, dumpapi.Complete)
	f.SQL(t, "postgres", `CREATE ROLE shop LOGIN PASSWORD 'secret'; CREATE DATABASE shop OWNER shop;
		ALTER DATABASE shop SET work_mem = '7MB'; CREATE DATABASE `+pgx.Identifier{oddName}.Sanitize()+`;
		CREATE TABLE notes AS SELECT 'in postgres' AS note`)
	f.SQL(t, oddName, "CREATE TABLE odd AS SELECT 42 AS answer")
	f.SQL(t, "shop", `CREATE TABLE orders AS SELECT i, sha512(i::text::bytea) AS payload
		FROM generate_series(1, 15000 * `+strconv.Itoa(megabytes)+`) i; ALTER TABLE orders OWNER TO shop`)
	first := f.Dump(t, 1)
	if first.Databases != 3 || first.Bytes < int64(megabytes)*1e6 || first.SQLBytes < first.Bytes {
		t.Errorf("result: %+v", first)
	}

	// A dump whose server connection breaks is not counted, and removes nothing.
	blocked := f.Block(t)
	f.Server.SQL(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event_type = 'Lock'")
	if err := <-blocked.Done; err == nil || !strings.Contains(err.Error(), "terminating connection") {
		t.Fatalf("got %v, want the message of pg_dump", err)
	}
	blocked.Unlock()
	f.Want(t, dumpapi.Complete, first.Name)
	f.Want(t, dumpapi.Incomplete)

	second := f.Dump(t, 1)
	f.Want(t, dumpapi.Complete, second.Name)
	f.Want(t, dumpapi.Incomplete)

	target := New(t, program, to)
	target.Restore(t, second.Name)
	for database, query := range map[string]string{
		"postgres": "SELECT note, rolpassword FROM notes, pg_authid WHERE rolname = 'shop'",
		oddName:    "TABLE odd",
		"shop": `SHOW work_mem; SELECT tableowner FROM pg_tables WHERE tablename = 'orders';
			SELECT count(*), sum(hashtext(orders::text)) FROM orders`,
	} {
		target.Restore(t, second.Name, database)
		if got, want := target.SQL(t, database, query), f.SQL(t, database, query); got != want || got == "" {
			t.Errorf("database %s: restored %q, want %q", database, got, want)
		}
	}
}
