//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// filesBelow returns the names of the files below dir.
func filesBelow(t *testing.T, dir string) (names []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			names = append(names, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// waitStored waits until a pgBackRest stanza in the directory repo has a segment, and returns its path.
func waitStored(s *harness.Scenario, repo, stanza, segment string) (path string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, segment+" in stanza "+stanza, func(context.Context) (bool, string) {
		found, _ := filepath.Glob(filepath.Join(repo, "archive", stanza, "*", "*", segment+"-*"))
		if found = slices.DeleteFunc(found, func(p string) bool { return strings.HasSuffix(p, ".tmp") }); len(found) > 0 {
			path = found[0]
		}
		return path != "", "not stored"
	}))
	return path
}

// pghactl runs a command that must succeed, and logs its output.
func pghactl(s *harness.Scenario, args ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	s.Logf("pghactl %s\n%s", strings.Join(args, " "), out)
	s.Must(err)
	return out
}

// checkRefused checks that a command fails with an error that contains want.
func checkRefused(s *harness.Scenario, want string, args ...string) {
	s.Helper()
	out, err := s.Pghactl(args...)
	s.Logf("pghactl %s\n%s", strings.Join(args, " "), out)
	if err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
		s.Errorf("got error %v, want a failure with %q", err, want)
	}
}

// handWritten returns the options of a one-member cluster that calls pgBackRest without pgha.backup.
func handWritten(t *testing.T, dir, scope, command string, bootstrap map[string]any) cluster.Options {
	conf := filepath.Join(dir, scope+".conf")
	return cluster.Options{
		Scope: scope, Names: harness.OnlyPrimary(),
		Parameters: map[string]any{"archive_mode": "on", "archive_command": command},
		Env:        func(string) []string { return []string{"PGBACKREST_CONFIG=" + conf} },
		Config: func(_ string, file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			_, port, _ := strings.Cut(pg["listen"].(string), ":")
			stanza := fmt.Sprintf("pg1-path=%s\npg1-port=%s\npg1-socket-path=%s\n", pg["data_dir"], port,
				pg["parameters"].(map[string]any)["unix_socket_directories"])
			text := fmt.Sprintf("[global]\nrepo1-path=%[1]s/repo\nlock-path=%[1]s/%[2]s\nlog-path=%[1]s\nstart-fast=y\n"+
				"compress-type=lz4\n[main]\n%[3]s[own]\n%[3]s", dir, scope, stanza)
			if err := os.WriteFile(conf, []byte(text), 0o644); err != nil {
				t.Error(err)
			}
			maps.Copy(file["bootstrap"].(map[string]any), bootstrap)
		},
	}
}

// A copy that inherits a hand-written archive_command must not write to the original's stanza, even if the backup is from
// before pgha and the command is a script.
func TestBackup_CopyWithHandWrittenCommand(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir := pgtest.Dir(t)
	repo, script := filepath.Join(dir, "repo"), filepath.Join(dir, "pgbackrest-push")
	if err := pgtest.WriteProgram(script, []byte("#!/bin/sh\nexec pgbackrest --stanza=main archive-push \"$1\"\n")); err != nil {
		t.Fatal(err)
	}
	run := func(scope string, args ...string) string {
		return pgtest.Run(t, "pgbackrest", append([]string{"--config=" + filepath.Join(dir, scope+".conf")}, args...)...)
	}
	s := harness.New(t, handWritten(t, dir, "prod", "pgbackrest --stanza=main archive-push %p", nil))
	primary := s.Members[0]
	run("prod", "--stanza=main", "stanza-create")
	run("prod", "--stanza=main", "backup", "--exclude=pgha.cluster_id")
	waitStored(s, repo, "main", s.SwitchWAL(primary, "CREATE TABLE t AS SELECT 1 AS i"))

	t.Log("the original keeps its stanza when its keys are removed, and records its ID there")
	s.Must(primary.Stop(s.Ctx))
	pghactl(s, "remove", "prod", "--force")
	s.Must(primary.Start())
	s.WaitStable()
	waitStored(s, repo, "main", s.SwitchWAL(primary, "INSERT INTO t VALUES (2)"))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the cluster ID in the repository", func(context.Context) (bool, string) {
		id, _ := os.ReadFile(filepath.Join(primary.DataDir(), "pgha.cluster_id"))
		info, _ := os.ReadFile(filepath.Join(repo, "backup", "main", "backup.info"))
		return len(id) > 0 && strings.Contains(string(info), strings.TrimSpace(string(id))), string(id)
	}))
	s.Must(primary.Crash(s.Ctx))

	before := filesBelow(t, filepath.Join(repo, "archive", "main"))
	c := harness.New(t, handWritten(t, dir, "staging", script+" %p", map[string]any{
		"method": "copy",
		"copy": map[string]any{
			"command": "pgbackrest --stanza=main restore", "no_params": true, "keep_existing_recovery_conf": true,
		},
	}))
	clone := c.Members[0]
	segment := c.SwitchWAL(clone, "INSERT INTO t VALUES (666)")
	c.WaitOutput("does not call pgbackrest or wal-g directly", "list")
	pghactl(c, "list")

	t.Log("a direct call of the same stanza stays suspended")
	pghactl(c, "edit-config", "--force", "-p", "archive_command=pgbackrest --stanza=main archive-push %p")
	c.WaitOutput("belongs to another cluster", "list")

	t.Log("a stanza of its own receives the WAL that was withheld")
	run("staging", "--stanza=own", "stanza-create")
	pghactl(c, "edit-config", "--force", "-p", "archive_command=pgbackrest --stanza=own archive-push %p")
	waitStored(c, repo, "own", segment)
	c.WaitCode(clone, "archiving_withheld", false)
	if after := filesBelow(t, filepath.Join(repo, "archive", "main")); !slices.Equal(before, after) {
		t.Errorf("the copy changed the original's archive from %v to %v", before, after)
	}
}

// restoredFrom returns the options of a cluster that is created from a repository.
func restoredFrom(o cluster.Options, source map[string]any) cluster.Options {
	o.Names = []string{"d"} // TestBackup_RunbookCluster restores three members
	o.Idle = true
	o.BackupWorker = true
	o.Config = func(_ string, file map[string]any) { file["bootstrap"].(map[string]any)["data_source"] = source }
	return o
}

// After a disaster, a cluster with the same settings is restored from the repository and adopts it. The original stops
// archiving if it is still alive.
func TestBackup_DisasterRecovery(t *testing.T) {
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary()}, nil)
	old := s.Members[0]
	s.WaitBackups(1)
	unreadable := waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(old, "CREATE TABLE t AS SELECT 1 AS i"))
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(old, "INSERT INTO t VALUES (2)"))

	t.Log("an error of the repository does not end the recovery")
	s.Must(os.Chmod(unreadable, 0))
	r := harness.New(t, restoredFrom(cluster.Options{DCS: s.Options.DCS}, map[string]any{}))
	restored := r.Members[0]
	r.Must(r.StartAll())
	r.Must(r.WaitLog(r.Ctx, restored, harness.BackupTimeout, "recovery waits for the repository", "Permission denied"))
	s.Must(os.Chmod(unreadable, 0o640))
	r.WaitStable()
	if got := r.SQL(restored, "SELECT sum(i) FROM t"); got != "3" {
		t.Errorf("the restored rows add up to %s, want 3", got)
	}

	segment := r.SwitchWAL(restored, "INSERT INTO t VALUES (3)")
	r.WaitCode(restored, "archiving_withheld", true)
	checkRefused(r, "pghactl backup adopt", "backup", "now")
	for _, path := range filesBelow(t, s.Repo) {
		if strings.HasPrefix(filepath.Base(path), segment[:8]) {
			t.Errorf("the restored cluster archived %s before it adopted the repository", path)
		}
	}
	checkRefused(r, "--force", "backup", "adopt")
	pghactl(r, "backup", "adopt", "--force")
	waitStored(r, s.Repo, s.Options.Scope, segment)
	r.WaitBackups(2)

	t.Log("the original was still running; it stops archiving and cannot take the repository back")
	checkRefused(s.Scenario, "belongs to another cluster", "backup", "now")
	s.WaitCode(old, "archiving_withheld", true)
	s.WaitSetting(old, "archive_command", "")
	checkRefused(s.Scenario, "a restore would follow the other cluster", "backup", "adopt", "--force")
}

// pgBackRest acknowledges the segments that it drops at archive-push-queue-max, so only its repository shows the gap.
func TestBackup_GapWithHandWrittenCommand(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir := pgtest.Dir(t)
	repo, config := filepath.Join(dir, "repo"), "--config="+filepath.Join(dir, "prod.conf")
	s := harness.New(t, handWritten(t, dir, "prod", "pgbackrest --stanza=main archive-push %p", nil))
	primary := s.Members[0]
	pgtest.Run(t, "pgbackrest", config, "--stanza=main", "stanza-create")
	pgtest.Run(t, "pgbackrest", config, "--stanza=main", "backup")
	s.Must(os.Remove(waitStored(s, repo, "main", s.SwitchWAL(primary, "CREATE TABLE t (i int)"))))
	s.SwitchWAL(primary, "INSERT INTO t VALUES (1)")
	s.WaitCode(primary, "archive_gap", true)
	pgtest.Run(t, "pgbackrest", config, "--stanza=main", "backup")
	s.WaitCode(primary, "archive_gap", false)
}

// Behind a script, pgha cannot list the repository.
func TestBackup_DroppedSegmentsBehindScript(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir := pgtest.Dir(t)
	script, full := filepath.Join(dir, "pgbackrest-push"), filepath.Join(dir, "full")
	text := "#!/bin/sh\nexec pgbackrest --stanza=main $(cat " + full + " 2>/dev/null) archive-push \"$1\"\n"
	if err := pgtest.WriteProgram(script, []byte(text)); err != nil {
		t.Fatal(err)
	}
	s := harness.New(t, handWritten(t, dir, "prod", script+" %p", nil))
	primary, config := s.Members[0], "--config="+filepath.Join(dir, "prod.conf")
	pgtest.Run(t, "pgbackrest", config, "--stanza=main", "stanza-create")
	s.Must(os.WriteFile(full, []byte("--archive-push-queue-max=1MB"), 0o644))
	s.SwitchWAL(primary, "CREATE TABLE t (i int)")
	s.WaitCode(primary, "archive_gap", true)
	s.Must(os.Remove(full))
	pgtest.Run(t, "pgbackrest", config, "--stanza=main", "backup")
	s.WaitCode(primary, "archive_gap", false)
}

// A restore brings back an earlier password. pgha sets the current one again, with another salt than PgBouncer has.
func TestBackup_RestoreWithPoolerAndRotatedPassword(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := harness.PoolerOptions()
	o.Poolers = 1
	s := harness.NewBackupScenario(t, o, nil)
	s.Must(s.StartPoolers(s.Ctx))
	s.WaitBackups(1)
	client, primary := s.DeclarePooledRole()[0], s.WaitStable()
	s.PooledExec(client, "CREATE TABLE kept ()")
	before := serverTime(s.Scenario, primary)
	pghactl(s.Scenario, "rotate-password", "shop", "--force")
	s.PooledExec(client, "DROP TABLE kept")
	restore(s.Scenario, "--to-time", before, "--accept")
	password, err := os.ReadFile(filepath.Join(s.WaitStable().StateDir(), "credentials", "shop", "password"))
	s.Must(err)
	// The client must not wait forever. Newer versions of PgBouncer disconnect it if a server login fails meanwhile.
	if err := s.AwaitResult(s.InBackground(client, "SELECT FROM kept")); err != nil && !strings.Contains(err.Error(), "28P01") {
		t.Error(err)
	}
	s.WaitQueryAs(func() string { return s.Poolers[0].DSN() + " user=shop dbname=shop password=" + string(password) },
		"SELECT count(*)::text FROM kept", "0")
}

// A standby cluster is created and fed from the other site's repository, and continues it after its promotion.
func TestBackup_StandbyClusterSharesRepository(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	far := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary()}, nil)
	primary := far.Members[0]
	far.WaitBackups(1)
	far.SwitchWAL(primary, "CREATE TABLE copied AS SELECT 1 AS n")
	// One follower of the standby leader is enough. TestBackup_RunbookRegion has two.
	s := harness.New(t, cluster.Options{Names: []string{"d", "e"}, Idle: true, BackupWorker: true, DCS: map[string]any{
		"pgha": far.Options.DCS["pgha"], "standby_cluster": map[string]any{"restore_command": "pgha.backup"},
	}})
	s.Must(s.StartAll())
	s.WaitStandbyLeader(2, 1)
	far.SwitchWAL(primary, "INSERT INTO copied VALUES (2)")
	leader := s.WaitStandbyLeader(2, 2)

	t.Log("a restore of the source discards a row that the standby cluster has replayed")
	before := serverTime(far.Scenario, primary)
	far.SwitchWAL(primary, "INSERT INTO copied VALUES (0)")
	s.WaitStandbyLeader(2, 3)
	restore(far.Scenario, "--to-time", before, "--accept", "--member", primary.Name)
	primary = far.WaitStable()
	far.SwitchWAL(primary, "UPDATE copied SET n = n")
	s.WaitCode(leader, "standby_cluster_stalled", true)
	pghactl(s, "reinit", leader.Name, "--force", "--wait")
	s.WaitStandbyLeader(2, 2)
	s.WaitCode(leader, "standby_cluster_stalled", false)

	far.Must(primary.Crash(s.Ctx))
	pghactl(s, "promote-cluster", "--force")
	waitStored(s, far.Repo, s.Options.Scope, s.SwitchWAL(s.WaitStable(), "INSERT INTO copied VALUES (3)"))
	s.WaitOutput("success", "backup", "now", "--no-wait")
	s.WaitBackups(2)
}
