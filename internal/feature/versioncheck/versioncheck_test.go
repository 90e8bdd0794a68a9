package versioncheck

import (
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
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
