//go:build image

package image

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// These tests cover compatibility with the official postgres image: variables, init scripts, arguments and mounts.

// hostDir creates a directory on the host that the containers' users can read.
func hostDir(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func expect(t *testing.T, name string, results map[string]string) {
	t.Helper()
	for query, want := range results {
		if out, err := sql(t, name, query); out != want || err != nil {
			t.Errorf("%s: %q %v, want %q", query, out, err, want)
		}
	}
}

// The init scripts follow the official image's documentation. Scripts and data are in bind mounts.
func TestImage_InitScriptsAndBindMounts(t *testing.T) {
	t.Parallel()
	scripts := hostDir(t, map[string]string{
		"1-databases.sh": `#!/bin/bash
set -eu
function create() {
	psql -v ON_ERROR_STOP=1 --username "$POSTGRES_USER" <<-EOSQL
	    CREATE USER $1 PASSWORD '${POSTGRES_PASSWORD//\'/\'\'}';
	    CREATE DATABASE $1 OWNER $1;
EOSQL
}
for name in $(echo "$DATABASES" | tr ',' ' '); do create "$name"; done
`,
		"2-table.sql": "CREATE TABLE made AS SELECT current_database() AS place",
	})
	data := hostDir(t, nil)
	args := []string{
		"-e", "POSTGRES_PASSWORD=" + password, "-e", "POSTGRES_USER=app", "-e", "POSTGRES_DB=shop", "-e", "DATABASES=one,two",
		"-e", "PGUSER=app", "-e", "PGDATABASE=shop", "-v", scripts + ":/docker-entrypoint-initdb.d:ro", "-v", data + ":/var/lib/postgresql/data", "pgha",
	}
	_, err := try(t.Context(), append([]string{"podman", "run", "--rm"}, args...)...)
	if err == nil || !strings.Contains(err.Error(), "chown -R 999:999") {
		t.Fatalf("with a data directory owned by root: %v", err)
	}
	if err := os.Chown(data, 999, 999); err != nil {
		t.Fatal(err)
	}
	a := start(t, "a", args...)
	waitForWrites(t, a)
	expect(t, a, map[string]string{
		"SELECT place FROM made": "shop",
		// The C library has no part in the order, nor in the case mapping from version 17.
		`SELECT bool_and(datcollate = 'C' AND (to_jsonb(d)->>'datlocprovider' = 'b' OR current_setting('server_version_num') < '17'))
			AND upper('ä') = 'Ä' FROM pg_database d`: "t",
		"SELECT string_agg(datname, ' ' ORDER BY datname) FROM pg_database WHERE datdba <> 10": "one two",
	})
	if out, err := try(t.Context(), "podman", "exec", "-e", "PGPASSWORD="+password, a, "psql", "-XAtqc", "SELECT current_user", "host=a user=two dbname=two"); out != "two" {
		t.Errorf("could not log in as a user that the script created: %q %v", out, err)
	}
}

// The server is configured by arguments and variables. As with docker's --user, the user ID has no passwd entry.
func TestImage_OfficialImageSettings(t *testing.T) {
	t.Parallel()
	a := start(t, "a", "--user", "1000:1000", "--passwd=false", "--cap-drop", "all", "--security-opt", "no-new-privileges",
		"-e", "POSTGRES_PASSWORD="+password, "-e", "POSTGRES_INITDB_ARGS=--encoding=UTF-8 --lc-collate=C --lc-ctype=C", "-e", "TZ=Europe/Berlin",
		"-e", "PGUSER=postgres", "--health-cmd", "pg_isready -U postgres",
		"pgha", "postgres", "-c", "max_connections=150", "-c", "work_mem=5MB", "-c", "search_path=a, public")
	waitForWrites(t, a)
	expect(t, a, map[string]string{
		"SHOW max_connections": "150", "SHOW work_mem": "5MB", "SHOW search_path": "a, public", "SHOW timezone": "Europe/Berlin",
		"SELECT datcollate FROM pg_database WHERE datname = 'postgres'": "C",
	})
	podman(t, "healthcheck", "run", a)
}

// Containers started by `run --rm` or compose get a new host name each time. The volume is mounted at the path that the
// official image uses since PostgreSQL 18.
func TestImage_NewContainerReusesVolume(t *testing.T) {
	t.Parallel()
	volume := volume(t)
	run := func(host string, command ...string) string {
		return start(t, host, append([]string{"-e", "POSTGRES_PASSWORD=" + password, "-v", volume + ":/var/lib/postgresql", "pgha"}, command...)...)
	}
	first := run("0123456789ab", "bash", "-c", "pgha-agent container & wait") // as with --init, the agent is not PID 1
	waitForWrites(t, first)
	expect(t, first, map[string]string{"CREATE TABLE kept AS SELECT 7 AS n": ""})
	podman(t, "kill", first)
	podman(t, "start", first)
	waitForWrites(t, first)
	podman(t, "kill", first)
	podman(t, "rm", "--volumes", first)

	second := run("ba9876543210")
	waitForWrites(t, second)
	expect(t, second, map[string]string{"SELECT n FROM kept": "7"})
	members, state := list(t, second)
	if len(members) != 1 || members[0].Name != "0123456789ab" {
		t.Errorf("members: %s", state)
	}
	if out, err := try(t.Context(), "podman", "exec", second, "pghactl", "restart", "--force"); err != nil {
		t.Errorf("%s%v", fmt.Sprint(out), err)
	}
}
