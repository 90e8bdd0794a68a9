//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// checkListed checks that the output of an edit names exactly the first n of names.
func checkListed(s *harness.Scenario, out string, names []string, n int) {
	s.Helper()
	for i, name := range names {
		if strings.Contains(out, name) != (i < n) {
			s.Errorf("the edit must list %v of %v, but printed: %s", names[:n], names, out)
		}
	}
}

// A repository is handed over as docs/how-to/backup-tools.md describes. The tests of package repo let a month pass.
func TestBackup_OthersBackupsExpireOnlyOnRequest(t *testing.T) {
	t.Parallel()
	dir, dumps := pgtest.Dir(t), pgtest.Dir(t)
	o := handWritten(t, dir, "main", "pgbackrest --stanza=main archive-push %p", nil)
	o.Env = nil // the variable would hide the agent's configuration
	own := "--config=" + filepath.Join(dir, "main.conf")
	o.Parameters["archive_command"] = "pgbackrest " + own + " --stanza=main archive-push %p"
	s := harness.New(t, o)
	pgtest.Run(t, "pgbackrest", own, "--stanza=main", "stanza-create")
	for range 2 {
		pgtest.Run(t, "pgbackrest", own, "--stanza=main", "backup", "--type=full")
	}
	out := pghactl(s, "edit-config", "--force", "-p", "archive_command=null", "-s", "pgha.backup.to="+dir+"/repo",
		"-s", "pgha.backup.logical.to="+dumps)
	if strings.Contains(out, "warning") {
		t.Error("the handover deletes nothing, but has a warning")
	}
	s.WaitCode(s.Members[0], "backup_retention_unset", true)
	pghactl(s, "list")
	pghactl(s, "backup", "now")
	var names []string
	for _, b := range s.WaitBackups(3).Repos[0].Backups {
		names = append(names, b.Name)
	}

	out = pghactl(s, "edit-config", "--force", "-s", "pgha.backup.pgbackrest.global.repo1-retention-full=2")
	checkListed(s, out, names, 1)
	s.WaitOverview("the listed backup to expire", func(o backupclient.Overview) bool {
		left := o.Repos[0].Backups
		return len(left) == 2 && left[0].Name == names[1]
	})
	s.WaitCode(s.Members[0], "backup_retention_unset", false)

	waitDumps(s, dumpapi.Complete)
	pghactl(s, "backup", "now", "--logical")
	all := waitDumps(s, dumpapi.Complete, dumpapi.Complete)
	out = pghactl(s, "edit-config", "--force", "-s", "pgha.backup.logical.keep=2")
	checkListed(s, out, []string{all[0].Name, all[1].Name}, 1)
}

// The copy has the original's name, system identifier and settings.
func TestBackup_CopyKeepsOriginalsDumps(t *testing.T) {
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary()},
		map[string]any{"logical": map[string]any{"to": pgtest.Dir(t), "keep": 1}})
	s.WaitBackups(1)
	original := waitDumps(s.Scenario, dumpapi.Complete)[0]
	c := harness.New(t, restoredFrom(cluster.Options{DCS: s.Options.DCS}, map[string]any{}))
	c.Must(c.StartAll())
	c.WaitStable()
	first := waitDumps(c, dumpapi.Complete, dumpapi.Complete)
	pghactl(c, "backup", "now", "--logical")
	if left := waitDumps(c, dumpapi.Complete, dumpapi.Complete); left[0].Name != original.Name || left[1].Name == first[1].Name {
		t.Errorf("the copy must replace only its own dump of %+v, but left %+v", first, left)
	}
}

// restoreLost restores a cluster whose hosts are all down, as pgha-agent init --restore does.
func restoreLost(s *harness.BackupScenario, name string) (*harness.Scenario, *cluster.Member) {
	s.Helper()
	o := restoredFrom(cluster.Options{DCS: s.Options.DCS}, map[string]any{"take_over_at": s.WaitSaved("").LastSegment()})
	o.Names = []string{name}
	r := harness.New(s.T, o)
	r.Must(r.StartAll())
	return r, r.WaitStable()
}

// After a restore on new hosts, the old ones start again. They have their own store, and elect a primary.
func TestBackup_OldHostsStayOutOfArchive(t *testing.T) {
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{TTL: expiringTTL}, nil)
	s.WaitBackups(1)
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(s.WaitStable(), "CREATE TABLE t AS SELECT 1 AS i"))
	s.CompleteSegment(s.WaitStable()) // it may remain unarchived
	for _, m := range s.Members {
		s.Must(m.Crash(s.Ctx))
	}
	r, restored := restoreLost(s, "d")
	last := r.SwitchWAL(restored, "INSERT INTO t VALUES (2)")
	waitStored(r, s.Repo, s.Options.Scope, last)
	r.Must(restored.Crash(r.Ctx)) // usually before it has taken a backup
	before := filesBelow(t, s.Repo+"/archive")

	for _, m := range s.Members {
		s.Must(m.PowerOn(s.Ctx))
	}
	old := s.WaitStable()
	s.SwitchWAL(old, "INSERT INTO t VALUES (100)")
	s.WaitCode(old, "archiving_withheld", true)
	if got := s.SQL(old, "SELECT sum(i) FROM t"); got != "101" {
		t.Errorf("the old hosts have the sum %s, want 101: they have replayed the new cluster's WAL", got)
	}
	for _, m := range s.Members {
		s.Must(m.Crash(s.Ctx))
	}
	if after := filesBelow(t, s.Repo+"/archive"); !slices.Equal(before, after) {
		t.Errorf("the old hosts changed the archive from %v to %v", before, after)
	}
	again, m := restoreLost(s, "e")
	if got := again.SQL(m, "SELECT sum(i) FROM t"); got != "3" {
		t.Errorf("the second restore has the sum %s, want 3", got)
	}
}

// Hosts that never stopped, or that run an older version, can still archive a timeline that descends from the owner's.
func TestBackup_LeaderRecordsForeignTimeline(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary()}, nil)
	m := s.WaitStable()
	first := s.WaitBackups(1).Repos[0].Backups[0]
	history := filepath.Join(pgtest.Dir(t), "00000009.history")
	text := fmt.Appendf(nil, "%d\t%s\tno recovery target specified\n", first.Timeline, first.StopLSN)
	s.Must(os.WriteFile(history, text, 0o644))
	pgbackrest(s.Scenario, m, "--no-archive-async", "archive-push", history)
	recorded := func(o backupclient.Overview) bool {
		all := o.Repos[0].Backups
		return all[len(all)-1].Annotations[repo.TimelinesAnnotation] == "0 9"
	}
	s.WaitOverview("the record of timeline 9", recorded)
	pghactl(s.Scenario, "backup", "now")
	if c := s.WaitSaved(""); !recorded(overview(s.Scenario)) || c.OwnerTimeline() != first.Timeline {
		t.Errorf("after another backup, the owner is %+v, on timeline %d", c.Owner(), c.OwnerTimeline())
	}
}

// The directories of the previous release get their markers during a rolling upgrade, and its backups restore.
func TestBackup_UpgradeFromPreviousRelease(t *testing.T) {
	t.Parallel()
	previous := os.Getenv("PGHA_PREVIOUS_BIN")
	if previous == "" {
		t.Fatal("PGHA_PREVIOUS_BIN is not set: run make backups, or set it to a directory from tools/build-commit.sh")
	}
	bin, err := cluster.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dumps := pgtest.Dir(t)
	s := harness.NewBackupScenario(t, cluster.Options{Names: oneStandby(), Agent: filepath.Join(previous, "pgha-agent")},
		map[string]any{"logical": map[string]any{"to": dumps}})
	primary, standby := s.WaitStable(), s.Standby()
	old := s.WaitBackups(1).Repos[0].Backups[0]
	oldDump := waitDumps(s.Scenario, dumpapi.Complete)[0]
	s.WaitOutput("last_full", "store", "get", "pgha/backup")
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(primary, "CREATE TABLE t AS SELECT 1 AS i"))
	markers := func() []string {
		inRepo, _ := filepath.Glob(s.Repo + "/pgha-marker-*")
		inDumps, _ := filepath.Glob(dumps + "/pgha-marker-*")
		return append(inRepo, inDumps...)
	}
	if found := markers(); len(found) > 0 {
		t.Fatalf("the previous release has written the markers %v", found)
	}
	upgrade := func(m *cluster.Member) {
		s.Must(m.Stop(s.Ctx))
		s.Must(m.Install(filepath.Join(bin, "pgha-agent")))
		s.Must(m.Start())
		s.WaitStable()
	}
	upgrade(standby)
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(primary, "INSERT INTO t VALUES (2)"))
	s.MustPghactl("switchover", "--force")
	upgrade(primary)
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "a marker in each directory", func(context.Context) (bool, string) {
		return len(markers()) == 2, fmt.Sprint(markers())
	}))
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(s.WaitStable(), "INSERT INTO t VALUES (3)"))
	pghactl(s.Scenario, "backup", "now", "--logical")
	waitDumps(s.Scenario, dumpapi.Complete, dumpapi.Complete)
	checkListed(s.Scenario, pghactl(s.Scenario, "edit-config", "--force", "-s", "pgha.backup.logical.keep=2"), []string{oldDump.Name}, 1)
	pghactl(s.Scenario, "backup", "now", "--logical")
	if left := waitDumps(s.Scenario, dumpapi.Complete, dumpapi.Complete); left[0].Name == oldDump.Name {
		t.Errorf("the dump of the previous release does not expire: %+v", left)
	}
	if r := overview(s.Scenario).Repos[0]; len(r.Backups) != 1 || len(r.Window.Gaps) > 0 || !r.Window.Includes(old.Name) {
		t.Errorf("want the backup %s and all WAL since, got %+v", old.Name, r)
	}
	for _, m := range s.Members {
		s.Must(m.Crash(s.Ctx))
	}
	r, m := restoreLost(s, "d")
	if got := r.SQL(m, "SELECT sum(i) FROM t"); got != "6" {
		t.Errorf("the restored rows add up to %s, want 6", got)
	}
	r.WaitBackups(2)
}
