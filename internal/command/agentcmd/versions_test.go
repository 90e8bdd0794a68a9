package agentcmd

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestBackupToolVersion_FollowsArchiveCommand(t *testing.T) {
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
		if got := backupToolVersion(t.Context(), new(proc.VersionCache), e, 18); got != c.want {
			t.Errorf("%q, %q: got %+v, want %+v", c.mode, c.command, got, c.want)
		}
	}
}

func TestEtcdVersionProblems_NameTheServer(t *testing.T) {
	got := problem.Strings(etcdVersionProblems([]etcd.EndpointStatus{
		{Endpoint: "c:2379"}, {Endpoint: "b:2379", Version: "3.3.25"}, {Endpoint: "a:2379", Version: "3.5.16"},
	}))
	const want = "etcd 3.3.25 at b:2379 is too old (supported: 3.4 to 3.6); upgrade etcd to version 3.4 or later"
	if strings.Join(got, "\n") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAddresses_ReadsVersionOfHAProxy(t *testing.T) {
	socket := shortPath(t)
	haproxy(t, socket, "unix@"+socket+".5000", 1)
	a := newAddressSyncer(socket, zaptest.NewLogger(t))
	for deadline := time.Now().Add(20 * time.Second); a.version == "" && time.Now().Before(deadline); {
		_ = a.reconcile(t.Context()) // fails until HAProxy has started
		<-time.After(10 * time.Millisecond)
	}
	if output := new(proc.VersionCache).Output(t.Context(), findDaemon("haproxy"), "-v"); !strings.Contains(output, "version "+a.version+" ") {
		t.Errorf("got %q from the socket, but the program prints %q", a.version, output)
	}
}
