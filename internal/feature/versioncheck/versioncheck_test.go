package versioncheck

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestBackupTool_FollowsArchiveCommand(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	for _, name := range []string{"pgbackrest", "wal-g"} {
		if err := pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\necho $1\n")); err != nil {
			t.Fatal(err)
		}
	}
	pgBackRest := versions.Found{Program: versions.PgBackRest, Version: "version\n", Postgres: 18}
	walG := versions.Found{Program: versions.WALG, Version: "--version\n", Postgres: 18}
	for _, c := range []struct {
		mode, command string
		want          versions.Found
	}{
		{"on", config.Backup{PgBackRest: &config.PgBackRest{}}.ArchiveCommand("/state", "main"), pgBackRest},
		{"on", config.Backup{WALG: &config.WALG{}}.ArchiveCommand("/state", "main"), walG},
		{"always", "test -f %p && '" + dir + "/pgbackrest' archive-push %p", pgBackRest},
		{"on", "envdir /etc/wal-g wal-g wal-push %p", walG},
		{"off", "pgbackrest archive-push %p", versions.Found{}},
		{"", "pgbackrest archive-push %p", versions.Found{}},
		{"on", "cp %p /mnt/pgbackrest", versions.Found{}},
	} {
		e := config.EffectivePostgres{Parameters: map[string]string{"archive_mode": c.mode, "archive_command": c.command}}
		if got := BackupTool(t.Context(), new(proc.VersionCache), e, 18); got != c.want {
			t.Errorf("%q, %q: got %+v, want %+v", c.mode, c.command, got, c.want)
		}
	}
}

func TestWatcher_FollowsBinaryAndServer(t *testing.T) {
	running := 0
	binary := filepath.Join(t.TempDir(), "postgres")
	w := upgradeWatcher{Binary: func() string { return binary }, Running: func() int { return running }}
	const pending = "PostgreSQL 15.20 is installed, but 15.18 is still running: " +
		"install it on all members, then run pghactl restart main --rolling --upgraded"
	for _, step := range []struct {
		name, install string
		running       int
		want          string
	}{
		{name: "no binary", running: 150018},
		{name: "same version", install: "15.18 (Debian 15.18-0+deb12u1)", running: 150018},
		{name: "upgraded", install: "15.20 (Debian 15.20-1)", running: 150018, want: pending},
		{name: "stopped"},
		{name: "restarted", running: 150020},
		{name: "older binary", install: "15.4", running: 150020},
		{name: "other major version", install: "16.1", running: 150020},
		{name: "no minor version", install: "18beta1", running: 180000},
	} {
		if step.install != "" { // by renaming, as a package manager does
			script := "#!/bin/sh\necho 'postgres (PostgreSQL) " + step.install + "'\n"
			err := errors.Join(pgtest.WriteProgram(binary+".new", []byte(script)), os.Rename(binary+".new", binary))
			if err != nil {
				t.Fatal(err)
			}
		}
		running = step.running
		var got []string
		for _, p := range w.check(t.Context(), feature.State{Name: "b", Scope: "main"}) {
			got = append(got, p.Summary+": "+p.Remedy)
		}
		if strings.Join(got, "\n") != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}

// The files of a server that rejects the agent show 18, which is not 18.0.
func TestRunningVersion_UnknownWithoutLogin(t *testing.T) {
	server := api.ServerState{Responding: true, Version: 180000}
	if got := runningVersion(server); got != 0 {
		t.Errorf("from the files: got %d, want 0", got)
	}
	server.StartTime = time.Now()
	if got := runningVersion(server); got != 180000 {
		t.Errorf("from a query: got %d, want 180000", got)
	}
}
