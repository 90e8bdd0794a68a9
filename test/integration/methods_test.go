//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// backupFixture holds a base backup and the WAL archive of a stopped server. The archive contains the restore point
// "here" between two inserts.
type backupFixture struct{ dir, backup, archive string }

func newBackupFixture(t *testing.T) backupFixture {
	t.Helper()
	b := backupFixture{dir: pgtest.Dir(t)}
	b.backup, b.archive = filepath.Join(b.dir, "backup"), filepath.Join(b.dir, "archive")
	pgtest.Run(t, "mkdir", b.archive)
	// higher than in the restored cluster
	old := pgtest.Start(t, "archive_mode=on", "archive_command=cp %p "+b.archive+"/%f", "max_connections=70")
	pgtest.Run(t, filepath.Join(postgresBin, "pg_basebackup"), "--pgdata="+b.backup, "--dbname="+old.DSN(),
		"--wal-method=none", "--checkpoint=fast", "--no-sync")
	for _, statement := range []string{
		"CREATE TABLE restored AS SELECT 'in time' AS line", "SELECT pg_create_restore_point('here')", "INSERT INTO restored VALUES ('too late')", "SELECT pg_switch_wal()",
	} {
		old.SQL(t, statement)
	}
	old.Stop()
	return b
}

// script writes a bootstrap or replica creation script and returns its path. The script appends its arguments to a
// file, and sets $datadir and $connstring from them before it runs text.
func (b backupFixture) script(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(b.dir, name)
	text = "#!/bin/sh\nset -e\nPATH=" + postgresBin + ":$PATH\necho \"$@\" >>" + path + ".args\n" +
		"for a; do case $a in --datadir=*) datadir=${a#*=};; --connstring=*) connstring=${a#*=};; esac; done\n" + text + "\n"
	if err := pgtest.WriteProgram(path, []byte(text)); err != nil {
		t.Fatal(err)
	}
	return path
}

// checkArgs checks that the named script was called with the given arguments.
func (b backupFixture) checkArgs(s *scenario, name string, want ...string) {
	s.Helper()
	args, err := os.ReadFile(filepath.Join(b.dir, name+".args"))
	for _, arg := range want {
		if !strings.Contains(string(args), arg) {
			s.Errorf("%s was not called with %s: got %q, error %v", name, arg, args, err)
		}
	}
}

// TestMethods_CustomBootstrapAndReplicas bootstraps a cluster by point-in-time recovery, creates its replicas with
// custom commands, and reinitializes a replica on top of its existing data.
func TestMethods_CustomBootstrapAndReplicas(t *testing.T) {
	t.Parallel()
	b := newBackupFixture(t)
	restore := b.script(t, "restore", "cp -a "+b.backup+"/. $datadir")
	broken := b.script(t, "broken", "echo half >$datadir/PG_VERSION; exit 3")
	other := b.script(t, "other", "initdb --no-sync -D $datadir >/dev/null")
	copies := b.script(t, "copies", `pg_basebackup --no-password --pgdata="$datadir" --dbname="$connstring" --checkpoint=fast --no-sync`)
	s := newScenario(t, cluster.Options{Config: func(_ string, file map[string]any) {
		first, pg := file["bootstrap"].(map[string]any), file["postgresql"].(map[string]any)
		first["method"] = "restore"
		first["restore"] = map[string]any{"command": restore, "stanza": "main", "recovery_conf": map[string]any{
			"restore_command": "cp " + b.archive + "/%f %p", "recovery_target_name": "here", "recovery_target_timeline": "latest",
		}}
		pg["create_replica_methods"] = []any{"nowhere", "broken", "other", "copies"}
		pg["broken"], pg["other"] = map[string]any{"command": broken}, map[string]any{"command": other}
		pg["copies"] = map[string]any{"command": copies, "retries": 2, "fast": true}
	}})
	s.checkSystemID()
	for _, m := range s.Members {
		if rows := s.sql(m, "SELECT string_agg(line, ', ') FROM restored"); rows != "in time" {
			s.Errorf("%s contains %q", m.Name, rows)
		}
	}
	b.checkArgs(s, "restore", "--scope="+s.Options.Scope, "--datadir=/", "--stanza=main")
	b.checkArgs(s, "copies", "--scope="+s.Options.Scope, "--role=replica", "--datadir=/", "--connstring=",
		"--retries=2", "--fast=True")
	s.step("a failing method leaves the replica intact", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		refuses := b.script(s.T, "refuses", "exit 1")
		s.must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"], pg["refuses"] = []any{"refuses"}, map[string]any{"command": refuses, "keep_data": true}
		}))
		s.reload(m)
		before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
		s.must(err)
		_, _ = s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.JobFailed("clone").With("refuses")))
		s.waitStable()
		if after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(before, after) {
			s.Errorf("the data directory of %s was replaced; error: %v", m.Name, err)
		}
	})
	s.step("keep_data reinitializes a replica in place", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		delta := b.script(s.T, "delta", fmt.Sprintf("test -e %s/global/pg_control\nrm -r %[1]s/*\n%s --datadir=%[1]s --connstring=\"%[3]s\"", m.DataDir(), copies, s.waitStable().ReplicationDSN("delta")))
		s.must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"] = []any{"delta"}
			pg["delta"] = map[string]any{"command": delta, "no_params": true, "keep_data": true, "stanza": "main"}
		}))
		s.reload(m)
		s.reinit(m)
		s.waitStable()
		b.checkArgs(s, "delta", "--stanza=main")
		args, _ := os.ReadFile(filepath.Join(b.dir, "delta.args"))
		if got := strings.Fields(string(args)); !slices.Equal(got, []string{"--stanza=main"}) {
			s.Errorf("with no_params the method was called with %q", got)
		}
		if preserved, _ := os.ReadDir(filepath.Join(m.StateDir(), "preserved")); len(preserved) > 0 {
			s.Errorf("the old data was moved to the preserved directory: %v", preserved)
		}
	})
	s.step("the next method is used when a backup is too old to catch up", func(s *scenario) {
		p := s.waitStable()
		m, stale := s.Others(p)[0], filepath.Join(b.dir, "stale")
		pgtest.Run(s.T, filepath.Join(postgresBin, "pg_basebackup"), "--pgdata="+stale,
			"--dbname="+p.ReplicationDSN("stale"), "--wal-method=none", "--checkpoint=fast", "--no-sync")
		first := s.sql(p, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the WAL needed by the backup to be removed", func(context.Context) (bool, string) {
			s.sql(p, "INSERT INTO restored VALUES ('later')")
			s.sql(p, "SELECT pg_switch_wal()")
			s.sql(p, "CHECKPOINT")
			_, err := os.Stat(filepath.Join(p.DataDir(), "pg_wal", first))
			return os.IsNotExist(err), first + " still exists"
		}))
		s.must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"] = []any{"old", "basebackup"}
			pg["old"] = map[string]any{"command": b.script(s.T, "old", "cp -a "+stale+"/. $datadir")}
		}))
		s.reload(m)
		s.reinit(m)
		if !m.Logged("the backup is too old") || !m.Logged("base backup started") {
			s.Errorf("%s was not cloned by the second method", m.Name)
		}
	})
}

// The leader's agent rewrites the leader key when it starts.
func TestMethods_CloneSurvivesRestartOfLeadersAgent(t *testing.T) {
	// Not parallel, because it asserts timing.
	b := backupFixture{dir: pgtest.Dir(t)}
	gate := filepath.Join(b.dir, "gate")
	slow := b.script(t, "slow", "until test -e "+gate+`; do sleep 0.1; done
pg_basebackup --no-password --pgdata="$datadir" --dbname="$connstring" --checkpoint=fast --no-sync`)
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	m := s.Others(primary)[0]
	s.must(m.Reconfigure(func(file map[string]any) {
		pg := file["postgresql"].(map[string]any)
		pg["create_replica_methods"], pg["slow"] = []any{"slow"}, map[string]any{"command": slow}
	}))
	s.reload(m)
	s.MarkLogs()
	s.ctlSucceeds("reinit", m.Name, "--force")
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the method to run", func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		return strings.Contains(why, "method slow"), why
	}))
	s.restartAgent(primary)
	s.must(s.WaitRole(s.ctx, primary, "primary", recoveryTimeout))
	s.checkStaysPrimary(primary, 2*s.Options.LoopWait)
	s.must(os.WriteFile(gate, nil, 0o600))
	s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.JobCompleted("clone")))
	if m.Reported(cluster.Rule("job.source_changed")) {
		t.Error("the clone was canceled")
	}
}
