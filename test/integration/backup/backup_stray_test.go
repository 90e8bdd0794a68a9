//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// planInitRestore returns the output of a dry run of pgha-agent init --restore, on a host without a network.
func planInitRestore(s *harness.BackupScenario, env []string, args ...string) (string, error) {
	bin, err := cluster.BinDir()
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(s.Ctx, "unshare", append([]string{
		"--net", filepath.Join(bin, "pgha-agent"), "init", "--restore", "--dry-run", "--backup", s.Repo, "--name", "d",
		"--hosts", "192.0.2.1", "--address", "192.0.2.1", "--bin-dir", pgtest.BinDir(s.T),
		"--config", filepath.Join(s.Dir, "init", "pgha.yml"),
	}, args...)...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// wrappedPgBackRest returns a directory with a program pgbackrest that runs the shell text before the installed one.
// $dir is that directory.
func wrappedPgBackRest(t *testing.T, before string) (dir string) {
	t.Helper()
	dir = pgtest.Dir(t)
	installed, err := exec.LookPath("pgbackrest")
	if err == nil {
		err = pgtest.WriteProgram(filepath.Join(dir, "pgbackrest"),
			fmt.Appendf(nil, "#!/bin/sh\ndir=%s\n%s\nexec %s \"$@\"\n", dir, before, installed))
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// A standby that lags is promoted by hand, and archives with the cluster's own settings. No leader is left to see that.
func TestBackup_StrayTimelineNeedsChoice(t *testing.T) {
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{}, nil)
	s.WaitBackups(1)
	s.MustPghactl("switchover", "--force")
	primary := s.WaitStable()
	s.WaitOverview("the leader to record its timeline", func(o backupclient.Overview) bool {
		return o.Repos[0].Backups[0].Annotations[repo.LedAnnotation] == "2"
	})
	stray := s.Others(primary)[0]
	s.SQL(primary, "CREATE TABLE t AS SELECT 1 AS i")
	waitValue(s.Scenario, stray, "SELECT count(*) FROM t", "1")
	s.Must(stray.Stop(s.Ctx))
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(primary, "INSERT INTO t VALUES (2)"))
	for _, m := range s.Others(stray) {
		s.Must(m.Crash(s.Ctx))
	}

	socket := pgtest.Dir(t)
	s.Must(os.WriteFile(socket+"/hba", []byte("local all all trust\n"), 0o644))
	server := pgtest.Launch(t, filepath.Join(pgtest.BinDir(t), "postgres"), []string{
		"-D", stray.DataDir(), "-k", socket, "-p", "5432", "--listen_addresses=", "--restore_command=", "--primary_conninfo=",
		"--synchronous_standby_names=", "--hba_file=" + socket + "/hba",
	}, os.Environ())
	query := func(statement string) (result string) {
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, statement, func(ctx context.Context) (bool, string) {
			var err error
			result, err = pgtest.Query(ctx, "user=postgres port=5432 host="+socket, statement)
			return err == nil, fmt.Sprint(err, server.Log())
		}))
		return result
	}
	query("SELECT pg_promote()")
	query("INSERT INTO t VALUES (100)")
	waitStored(s.Scenario, s.Repo, s.Options.Scope, query("SELECT pg_walfile_name(pg_switch_wal())"))
	server.Crash()

	out, err := planInitRestore(s, nil)
	t.Log(out)
	if err == nil || !strings.Contains(out, "--timeline 2") || !strings.Contains(out, "--timeline 3") {
		t.Errorf("init must refuse, and name both choices; error: %v", err)
	}
	if out, err := planInitRestore(s, nil, "--timeline", "2"); err != nil || !strings.Contains(out, "timeline: 2") {
		t.Errorf("init does not pass the choice on: %v: %s", err, out)
	}

	source := map[string]any{"take_over_at": s.WaitSaved("").LastSegment()}
	r := harness.New(t, restoredFrom(cluster.Options{DCS: s.Options.DCS}, source))
	restored := r.Members[0]
	r.Must(r.StartAll())
	r.Must(r.WaitLog(r.Ctx, restored, harness.BackupTimeout, "two histories", "choose timeline 2"))
	r.Must(restored.Stop(r.Ctx))
	source["timeline"] = 2
	r.Must(restored.WriteConfig())
	r.Must(restored.Start())
	if got := r.SQL(r.WaitStable(), "SELECT sum(i) FROM t"); got != "3" {
		t.Errorf("the restored rows add up to %s, want 3", got)
	}
	waitStored(r, s.Repo, s.Options.Scope, r.SwitchWAL(restored, "INSERT INTO t VALUES (3)"))
}

// A member starts with WAL that waits for its archiver, which would be faster than a check in the background.
func TestBackup_HandWrittenCommandWaitsForOwner(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir := pgtest.Dir(t)
	bin := wrappedPgBackRest(t, `test -e $dir/down && exit 1; case "$*" in *info*) sleep 3;; esac`)
	repository, down := filepath.Join(dir, "repo"), filepath.Join(bin, "down")
	s := harness.New(t, handWritten(t, dir, "prod", bin+"/pgbackrest --stanza=main archive-push %p", nil))
	m := s.Members[0]
	run := func(args ...string) string {
		return pgtest.Run(t, "pgbackrest", append([]string{"--config=" + dir + "/prod.conf", "--stanza=main"}, args...)...)
	}
	run("stanza-create")
	run("backup")
	s.Must(m.Stop(s.Ctx)) // the leader checks the repository again after a start
	s.Must(m.Start())
	s.WaitStable()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the member to find its cluster's ID", func(context.Context) (bool, string) {
		found, _ := filepath.Glob(filepath.Join(m.StateDir(), "backup", "owned-*"))
		return len(found) > 0, "not found"
	}))
	crashWithBacklog := func() (segment string) {
		s.Must(os.WriteFile(down, nil, 0o644))
		segment = s.SwitchWAL(m, "CREATE TABLE IF NOT EXISTS t (i int); INSERT INTO t VALUES (1)")
		s.Must(m.Crash(s.Ctx))
		return segment
	}

	t.Log("a repository that is unavailable at the start is not used before it has been checked")
	segment := crashWithBacklog()
	s.Must(m.PowerOn(s.Ctx))
	s.WaitStable()
	s.WaitOutput("could not check the owner", "list")
	pghactl(s, "list")
	s.WaitSetting(m, "archive_command", "")
	s.Must(os.Remove(down))
	waitStored(s, repository, "main", segment)
	s.WaitCode(m, "archiving_withheld", false)

	t.Log("another cluster has taken the repository over")
	crashWithBacklog()
	sets, _ := filepath.Glob(repository + "/backup/main/*F")
	run("annotate", "--set="+filepath.Base(sets[0]), "--annotation="+repo.OwnerAnnotation+"=other")
	before := filesBelow(t, repository+"/archive")
	s.Must(os.Remove(down))
	s.Must(m.PowerOn(s.Ctx))
	s.WaitStable()
	s.WaitOutput("belongs to another cluster", "list")
	if after := filesBelow(t, repository+"/archive"); !slices.Equal(before, after) {
		t.Errorf("the member changed the archive from %v to %v", before, after)
	}
}

// The listing of the WAL takes longer than any other command of init may, and than a request to an agent.
func TestBackup_SlowListingStopsNoRestore(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	bin := wrappedPgBackRest(t, `case "$*" in *repo-ls*) test -e $dir/slow && sleep 125 && echo >>$dir/delayed;; esac`)
	env := func(string) []string { return []string{"PATH=" + bin + ":" + os.Getenv("PATH")} }
	s := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary(), Env: env}, nil)
	s.WaitBackups(1)
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(s.Members[0], "CREATE TABLE t AS SELECT 1 AS i"))
	s.Must(os.WriteFile(filepath.Join(bin, "slow"), nil, 0o644))

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		if out, err := planInitRestore(s, env("")); err != nil || !strings.Contains(out, "take_over_at") {
			t.Errorf("init --restore: %v: %s", err, out)
		}
	})
	wg.Go(func() {
		if out, errOut, err := s.Members[0].Pghactl(s.Ctx, "backup", "list"); err != nil || !strings.Contains(out, "Recovery window") {
			t.Errorf("backup list: %v: %s%s", err, out, errOut)
		}
	})
	c := harness.New(t, restoredFrom(cluster.Options{Scope: "copy", Env: env},
		map[string]any{"cluster": s.Options.Scope, "backup": s.Repo}))
	c.Must(c.StartAll())
	restored, err := c.WaitPrimary(c.Ctx, 4*time.Minute)
	c.Must(err)
	if got := c.SQL(restored, "SELECT sum(i) FROM t"); got != "1" {
		t.Errorf("the restored rows add up to %s, want 1", got)
	}
	wg.Wait()
	if delayed, _ := os.ReadFile(filepath.Join(bin, "delayed")); len(delayed) < 3 {
		t.Errorf("only %d listings were slow", len(delayed))
	}
}
