//go:build integration && interop

package interop

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// barman is a Barman server. It is reached through a stub ssh that runs the command locally.
type barman struct{ dir, file string }

func newBarman(t *testing.T) barman {
	t.Helper()
	dir := pgtest.Dir(t)
	ssh := "#!/bin/sh\nwhile [ \"${1#-}\" != \"$1\" ]; do shift; done\nshift\nexec sh -c \"$*\"\n"
	if err := pgtest.WriteProgram(filepath.Join(dir, "ssh"), []byte(ssh)); err != nil {
		t.Fatal(err)
	}
	b := barman{dir: dir, file: filepath.Join(dir, "barman.conf")}
	b.configure(t, "127.0.0.1:1", os.DevNull)
	cmd := exec.Command("barman", "--config", b.file, "check", "pg")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: pgtest.Credential(t)}
	_ = cmd.Run() // creates the directories; fails because no server is running yet
	return b
}

// configure writes the Barman configuration for the PostgreSQL server at address, with a client certificate.
func (b barman) configure(t *testing.T, address, certificate string) {
	t.Helper()
	host, port, _ := net.SplitHostPort(address)
	server := fmt.Sprintf("host=%s port=%s dbname=postgres sslcert=%s sslkey=%[3]s", host, port, certificate)
	text := fmt.Sprintf(`[barman]
barman_user = postgres
barman_home = %s
log_file = %[1]s/log
[pg]
description = pgha
conninfo = %[2]s user=postgres password=super-secret
streaming_conninfo = %[2]s user=replicator password=replication-secret
backup_method = postgres
archiver = on
streaming_archiver = on
slot_name = barman
path_prefix = %[3]s
`, b.dir, server, harness.PostgresBin)
	if err := os.WriteFile(b.file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// options returns the options for a cluster that Barman backs up or that is restored from a Barman backup.
func (b barman) options() cluster.Options {
	return cluster.Options{
		HAProxy: true, DCS: map[string]any{"slots": map[string]any{"barman": map[string]any{"type": "physical"}}},
		Env: func(string) []string { return []string{"PATH=" + b.dir + ":" + os.Getenv("PATH")} },
		Config: func(_ string, file map[string]any) {
			pg, first := file["postgresql"].(map[string]any), file["bootstrap"].(map[string]any)
			restored := fmt.Sprintf("barman --config %s recover --get-wal pg latest %s", b.file, pg["data_dir"])
			pg["barman"] = map[string]any{"command": restored, "no_params": true}
			first["barman"] = map[string]any{"command": restored, "no_params": true, "recovery_conf": b.recoveryConf()}
		},
	}
}

// recoveryConf returns recovery settings that fetch archived WAL from Barman.
func (b barman) recoveryConf() map[string]any {
	return map[string]any{"restore_command": "barman-wal-restore --user postgres --config " + b.file + " localhost pg %f %p"}
}

// run runs a barman command as the postgres user.
func (b barman) run(t *testing.T, args ...string) {
	t.Helper()
	t.Log(pgtest.Run(t, "barman", append([]string{"--config", b.file}, args...)...))
}

// receiveWAL streams WAL from the primary into Barman, as `barman cron` does, until stop is called.
func (b barman) receiveWAL(s *harness.Scenario) (stop func()) {
	s.Helper()
	cmd := exec.Command("barman", "--config", b.file, "receive-wal", "pg")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: pgtest.Credential(s.T), Setpgid: true}
	s.Must(cmd.Start())
	// the only expected error is the kill itself
	stop = func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); _ = cmd.Wait() }
	s.Cleanup(stop)
	s.WaitSlot(s.WaitStable(), "barman", "active")
	return stop
}

// TestBarman_BackupAndRestore checks that Barman receives WAL across a failover, and that its backups can create
// replicas and new clusters.
func TestBarman_BackupAndRestore(t *testing.T) {
	b := newBarman(t)
	o := b.options()
	o.Parameters = map[string]any{"archive_mode": "on", "archive_command": "barman-wal-archive --user postgres --config " + b.file + " localhost pg %p"}
	s := harness.New(t, o)
	b.configure(t, s.Proxy.PrimaryAddress(), s.ClientCertificate())
	stop := b.receiveWAL(s)
	s.Step("back up the cluster", func(s *harness.Scenario) {
		b.run(s.T, "switch-wal", "--force", "--archive", "--archive-timeout", "60", "pg")
		b.run(s.T, "backup", "--wait", "pg")
		b.run(s.T, "check", "pg")
	})
	s.Step("create a replica from the backup", func(s *harness.Scenario) {
		s.SQL(s.WaitStable(), "CREATE TABLE later AS SELECT 'than the backup' AS line")
		m := s.WipeStandby()
		s.Must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"], pg["recovery_conf"] = []any{"barman"}, b.recoveryConf()
		}))
		s.Must(m.PowerOn(s.Ctx))
		s.WaitStable()
	})
	s.Step("streaming resumes from the slot after a failover", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Must(old.Crash(s.Ctx))
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.Must(old.PowerOn(s.Ctx))
		s.WaitStable()
		stop()
		b.receiveWAL(s)
		b.run(s.T, "switch-wal", "--force", "--archive", "--archive-timeout", "60", "pg")
		b.run(s.T, "check", "pg")
	})
	o = b.options()
	o.Names, o.Idle = harness.OnlyPrimary(), true
	config := o.Config
	o.Config = func(name string, file map[string]any) {
		config(name, file)
		file["bootstrap"].(map[string]any)["method"] = "barman"
	}
	restored := harness.New(t, o)
	s.Must(restored.StartAll())
	m, err := restored.WaitPrimary(s.Ctx, 3*harness.RecoveryTimeout) // each WAL segment is a separate request to Barman
	s.Must(err)
	if got := restored.SQL(m, "SELECT line FROM later"); got != "than the backup" {
		t.Errorf("restored cluster contains %q", got)
	}
}
