package deploy_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// stub writes an executable shell script that replaces a program.
func stub(t *testing.T, dir, name, script string) {
	t.Helper()
	if err := pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script)); err != nil {
		t.Fatal(err)
	}
}

func TestInitdbWrapper_PassesInitdbArgs(t *testing.T) {
	bin := t.TempDir()
	stub(t, bin, "initdb", `printf '<%s>' "$@"`+"\n")
	text, err := os.ReadFile("docker/pgha-initdb")
	if err != nil {
		t.Fatal(err)
	}
	stub(t, bin, "pgha-initdb", string(text))
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "pgha-initdb"), "--pgdata=/a b", "--locale=C")
	cmd.Env = []string{"PATH=/usr/bin:/bin", `POSTGRES_INITDB_ARGS=--lc-collate=C -c 'a=b c'`}
	if out, err := cmd.CombinedOutput(); string(out) != "<--pgdata=/a b><--locale=C><--lc-collate=C><-c><a=b c>" {
		t.Errorf("%s %v", out, err)
	}
}

func TestInitdbWrapper_DefaultCollationAvoidsCLibrary(t *testing.T) {
	const builtin = "--lc-collate=C --locale-provider=builtin --builtin-locale=C.UTF-8"
	text, err := os.ReadFile("docker/pgha-initdb")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ help, lang, args, added string }{
		{"--builtin-locale", "C.UTF-8", "--encoding=UTF8", builtin},
		{"--icu-locale", "C.UTF-8", "--encoding=UTF8", "--lc-collate=C"},
		{"--builtin-locale", "C.UTF-8", "-E SQL_ASCII", "--lc-collate=C"},
		{"--builtin-locale", "C.UTF-8", "--locale=en_US.UTF-8", ""},
		{"--builtin-locale", "C.UTF-8", "--lc-collate en_US.UTF-8", ""},
		{"--builtin-locale", "en_US.UTF-8", "--encoding=UTF8", ""},
	} {
		bin := t.TempDir()
		stub(t, bin, "initdb", `if [ "$1" = --help ]; then echo `+tt.help+`; else echo "$@"; fi`+"\n")
		stub(t, bin, "pgha-initdb", string(text))
		cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "pgha-initdb"))
		cmd.Env = []string{"PATH=/usr/bin:/bin", "LANG=" + tt.lang, "POSTGRES_INITDB_ARGS=" + tt.args}
		if out, err := cmd.CombinedOutput(); string(out) != strings.TrimSpace(tt.args+" "+tt.added)+"\n" {
			t.Errorf("%+v: got %s, %v", tt, out, err)
		}
	}
}

func TestImageScripts_AreValidShell(t *testing.T) {
	for _, script := range []string{"docker/pooler-certificate", "docker/post-bootstrap", "docker/pghactl", "docker/pgha-initdb"} {
		if out, err := exec.CommandContext(t.Context(), "sh", "-n", script).CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", script, err, out)
		}
		info, err := os.Stat(script)
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode()&0o111 == 0 {
			t.Errorf("%s is not executable", script)
		}
	}
}

func TestPostBootstrap_CreatesDatabaseAndRunsScripts(t *testing.T) {
	scripts := t.TempDir()
	// Scripts for the official image are run with bash, unless they are executable.
	passwords := filepath.Join(t.TempDir(), "passwords")
	for name, text := range map[string]string{
		filepath.Join(scripts, "1.sql"): "SELECT 1",
		filepath.Join(scripts, "2.sh"):  "function say() { echo script of $POSTGRES_USER; }; say",
		filepath.Join(scripts, "notes"): "echo no",
		passwords:                       `/a\:b:5432:*:postgres:it\:s a \\secret` + "\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := pgtest.WriteProgram(filepath.Join(scripts, "3.sh"), []byte("#!/bin/sh\n"+`echo "by $0 with $POSTGRES_PASSWORD in $PGDATABASE"`)); err != nil {
		t.Fatal(err)
	}
	const file = "--file %/1.sql host=x dbname=postgres dbname="
	tests := []struct {
		name, environment string
		want              []string
	}{
		{"default database", "", []string{file + "'postgres'", "script of postgres", `by %/3.sh with it:s a \secret in postgres`, "skipping", "%/notes"}},
		{"named after the user", "POSTGRES_USER=admin", []string{"--set database=admin host=x", file + "'admin'", "script of admin"}},
		{"explicit name", "POSTGRES_DB=shop", []string{"--set database=shop host=x", file + "'shop'"}},
		{"a name that must be quoted", "POSTGRES_DB=my 'shop'", []string{"--set database=my 'shop' host=x", file + `'my \'shop\''`}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			bin := t.TempDir()
			stub(t, bin, "psql", `echo "$@"`+"\n")
			cmd := exec.CommandContext(t.Context(), "docker/post-bootstrap", "host=x dbname=postgres")
			cmd.Env = []string{"PATH=" + bin + ":/usr/bin:/bin", "INITDB_DIR=" + scripts, "PGPASSFILE=" + passwords, test.environment}
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			got := strings.ReplaceAll(string(out), scripts, "%")
			for _, want := range test.want {
				if !strings.Contains(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
			}
			if test.environment == "" && strings.Contains(got, "--set database=") {
				t.Errorf("a database was created: %q", got)
			}
		})
	}
}

func TestPostBootstrap_SkipsRestoredCluster(t *testing.T) {
	server, scripts := pgtest.Start(t), t.TempDir()
	server.SQL(t, "CREATE TABLE runs ()")
	if err := os.WriteFile(filepath.Join(scripts, "seed.sql"), []byte("INSERT INTO runs DEFAULT VALUES"), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func() {
		cmd := exec.CommandContext(t.Context(), "docker/post-bootstrap", fmt.Sprint("host=127.0.0.1 user=postgres port=", server.Port))
		cmd.Env = []string{"PATH=" + pgtest.BinDir(t) + ":/usr/bin:/bin", "INITDB_DIR=" + scripts}
		if out, err := cmd.CombinedOutput(); err != nil || server.SQL(t, "SELECT count(*) FROM runs") != "1" {
			t.Fatalf("the script must have run exactly once: %v\n%s", err, out)
		}
	}
	run()
	server.Stop()
	pgtest.MakeFiles(t, server.DataDir, "standby.signal")
	server.Restart(t)
	server.SQL(t, "SELECT pg_promote()")
	run()
}
