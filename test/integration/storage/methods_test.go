//go:build integration

package storage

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
	"github.com/pgha/pgha/test/integration/harness"
)

func newBackupFixture(t *testing.T) harness.BackupFixture {
	t.Helper()
	b := harness.BackupFixture{Dir: pgtest.Dir(t)}
	b.Backup, b.Archive = filepath.Join(b.Dir, "backup"), filepath.Join(b.Dir, "archive")
	pgtest.Run(t, "mkdir", b.Archive)
	// higher than in the restored cluster
	old := pgtest.Start(t, "archive_mode=on", "archive_command=cp %p "+b.Archive+"/%f", "max_connections=70")
	pgtest.Run(t, filepath.Join(harness.PostgresBin, "pg_basebackup"), "--pgdata="+b.Backup, "--dbname="+old.DSN(),
		"--wal-method=none", "--checkpoint=fast", "--no-sync")
	for _, statement := range []string{
		"CREATE TABLE restored AS SELECT 'in time' AS line", "SELECT pg_create_restore_point('here')", "INSERT INTO restored VALUES ('too late')", "SELECT pg_switch_wal()",
	} {
		old.SQL(t, statement)
	}
	old.Stop()
	return b
}

// TestMethods_CustomBootstrapAndReplicas bootstraps a cluster by point-in-time recovery, creates its replicas with
// custom commands, and reinitializes a replica on top of its existing data.
func TestMethods_CustomBootstrapAndReplicas(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	b := newBackupFixture(t)
	restore := b.Script(t, "restore", "cp -a "+b.Backup+"/. $datadir")
	broken := b.Script(t, "broken", "echo half >$datadir/PG_VERSION; exit 3")
	other := b.Script(t, "other", "initdb --no-sync -D $datadir >/dev/null")
	copies := b.Script(t, "copies", `pg_basebackup --no-password --pgdata="$datadir" --dbname="$connstring" --checkpoint=fast --no-sync`)
	s := harness.New(t, cluster.Options{Config: func(_ string, file map[string]any) {
		first, pg := file["bootstrap"].(map[string]any), file["postgresql"].(map[string]any)
		first["method"] = "restore"
		first["restore"] = map[string]any{"command": restore, "stanza": "main", "recovery_conf": map[string]any{
			"restore_command": "cp " + b.Archive + "/%f %p", "recovery_target_name": "here", "recovery_target_timeline": "latest",
		}}
		pg["create_replica_methods"] = []any{"nowhere", "broken", "other", "copies"}
		pg["broken"], pg["other"] = map[string]any{"command": broken}, map[string]any{"command": other}
		pg["copies"] = map[string]any{"command": copies, "retries": 2, "fast": true}
	}})
	s.CheckSystemID()
	for _, m := range s.Members {
		if rows := s.SQL(m, "SELECT string_agg(line, ', ') FROM restored"); rows != "in time" {
			s.Errorf("%s contains %q", m.Name, rows)
		}
	}
	b.CheckArgs(s, "restore", "--scope="+s.Options.Scope, "--datadir=/", "--stanza=main")
	b.CheckArgs(s, "copies", "--scope="+s.Options.Scope, "--role=replica", "--datadir=/", "--connstring=",
		"--retries=2", "--fast=True")
	s.Step("a failing method leaves the replica intact", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		refuses := b.Script(s.T, "refuses", "exit 1")
		s.Must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"], pg["refuses"] = []any{"refuses"}, map[string]any{"command": refuses, "keep_data": true}
		}))
		s.Reload(m)
		before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
		s.Must(err)
		_, _ = s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.JobFailed("clone").With("refuses")))
		s.WaitStable()
		if after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(before, after) {
			s.Errorf("the data directory of %s was replaced; error: %v", m.Name, err)
		}
	})
	s.Step("keep_data reinitializes a replica in place", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		delta := b.Script(s.T, "delta", fmt.Sprintf("test -e %s/global/pg_control\nrm -r %[1]s/*\n%s --datadir=%[1]s --connstring=\"%[3]s\"", m.DataDir(), copies, s.WaitStable().ReplicationDSN("delta")))
		s.Must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"] = []any{"delta"}
			pg["delta"] = map[string]any{"command": delta, "no_params": true, "keep_data": true, "stanza": "main"}
		}))
		s.Reload(m)
		s.Reinit(m)
		s.WaitStable()
		b.CheckArgs(s, "delta", "--stanza=main")
		args, _ := os.ReadFile(filepath.Join(b.Dir, "delta.args"))
		if got := strings.Fields(string(args)); !slices.Equal(got, []string{"--stanza=main"}) {
			s.Errorf("with no_params the method was called with %q", got)
		}
		if preserved, _ := os.ReadDir(filepath.Join(m.StateDir(), "preserved")); len(preserved) > 0 {
			s.Errorf("the old data was moved to the preserved directory: %v", preserved)
		}
	})
	s.Step("the next method is used when a backup is too old to catch up", func(s *harness.Scenario) {
		p := s.WaitStable()
		m, stale := s.Others(p)[0], filepath.Join(b.Dir, "stale")
		pgtest.Run(s.T, filepath.Join(harness.PostgresBin, "pg_basebackup"), "--pgdata="+stale,
			"--dbname="+p.ReplicationDSN("stale"), "--wal-method=none", "--checkpoint=fast", "--no-sync")
		first := s.SQL(p, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the WAL needed by the backup to be removed", func(context.Context) (bool, string) {
			s.SQL(p, "INSERT INTO restored VALUES ('later')")
			s.SQL(p, "SELECT pg_switch_wal()")
			s.SQL(p, "CHECKPOINT")
			_, err := os.Stat(filepath.Join(p.DataDir(), "pg_wal", first))
			return os.IsNotExist(err), first + " still exists"
		}))
		s.Must(m.Reconfigure(func(file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			pg["create_replica_methods"] = []any{"old", "basebackup"}
			pg["old"] = map[string]any{"command": b.Script(s.T, "old", "cp -a "+stale+"/. $datadir")}
		}))
		s.Reload(m)
		s.Reinit(m)
		if !m.Logged("the backup is too old") || !m.Logged("base backup started") {
			s.Errorf("%s was not cloned by the second method", m.Name)
		}
	})
}

// The leader's agent rewrites the leader key when it starts.
func TestMethods_CloneSurvivesRestartOfLeadersAgent(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	b := harness.BackupFixture{Dir: pgtest.Dir(t)}
	gate := filepath.Join(b.Dir, "gate")
	slow := b.Script(t, "slow", "until test -e "+gate+`; do sleep 0.1; done
pg_basebackup --no-password --pgdata="$datadir" --dbname="$connstring" --checkpoint=fast --no-sync`)
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	m := s.Others(primary)[0]
	s.Must(m.Reconfigure(func(file map[string]any) {
		pg := file["postgresql"].(map[string]any)
		pg["create_replica_methods"], pg["slow"] = []any{"slow"}, map[string]any{"command": slow}
	}))
	s.Reload(m)
	s.MarkLogs()
	s.CtlSucceeds("reinit", m.Name, "--force")
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the method to run", func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		return strings.Contains(why, "method slow"), why
	}))
	s.RestartAgent(primary)
	s.Must(s.WaitRole(s.Ctx, primary, "primary", harness.RecoveryTimeout))
	s.CheckStaysPrimary(primary, 2*s.Options.LoopWait)
	s.Must(os.WriteFile(gate, nil, 0o600))
	s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.JobCompleted("clone")))
	if m.Reported(cluster.Rule("job.source_changed")) {
		t.Error("the clone was canceled")
	}
}
