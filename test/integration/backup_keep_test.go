//go:build integration && backups

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// checkListed checks that the output of an edit names exactly the first n of names.
func (s *scenario) checkListed(out string, names []string, n int) {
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
	s := newScenario(t, o)
	pgtest.Run(t, "pgbackrest", own, "--stanza=main", "stanza-create")
	for range 2 {
		pgtest.Run(t, "pgbackrest", own, "--stanza=main", "backup", "--type=full")
	}
	out := s.pghactl("edit-config", "--force", "-p", "archive_command=null", "-s", "pgha.backup.to="+dir+"/repo",
		"-s", "pgha.backup.logical.to="+dumps)
	if strings.Contains(out, "warning") {
		t.Error("the handover deletes nothing, but has a warning")
	}
	s.waitCode(s.Members[0], "backup_retention_unset", true)
	s.pghactl("list")
	s.pghactl("backup", "now")
	var names []string
	for _, b := range s.waitBackups(3).Repos[0].Backups {
		names = append(names, b.Name)
	}

	out = s.pghactl("edit-config", "--force", "-s", "pgha.backup.pgbackrest.global.repo1-retention-full=2")
	s.checkListed(out, names, 1)
	s.waitOverview("the listed backup to expire", func(o backup.Overview) bool {
		left := o.Repos[0].Backups
		return len(left) == 2 && left[0].Name == names[1]
	})
	s.waitCode(s.Members[0], "backup_retention_unset", false)

	s.waitDumps(dump.Complete)
	s.pghactl("backup", "now", "--logical")
	all := s.waitDumps(dump.Complete, dump.Complete)
	out = s.pghactl("edit-config", "--force", "-s", "pgha.backup.logical.keep=2")
	s.checkListed(out, []string{all[0].Name, all[1].Name}, 1)
}

// The copy has the original's name, system identifier and settings.
func TestBackup_CopyKeepsOriginalsDumps(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Names: onlyPrimary()},
		map[string]any{"logical": map[string]any{"to": pgtest.Dir(t), "keep": 1}})
	s.waitBackups(1)
	original := s.waitDumps(dump.Complete)[0]
	c := newScenario(t, restoredFrom(cluster.Options{DCS: s.Options.DCS}, map[string]any{}))
	c.must(c.StartAll())
	c.waitStable()
	first := c.waitDumps(dump.Complete, dump.Complete)
	c.pghactl("backup", "now", "--logical")
	if left := c.waitDumps(dump.Complete, dump.Complete); left[0].Name != original.Name || left[1].Name == first[1].Name {
		t.Errorf("the copy must replace only its own dump of %+v, but left %+v", first, left)
	}
}

// restoreLost restores a cluster whose hosts are all down, as pgha-agent init --restore does.
func (s *backupScenario) restoreLost(name string) (*scenario, *cluster.Member) {
	s.Helper()
	o := restoredFrom(cluster.Options{DCS: s.Options.DCS}, map[string]any{"take_over_at": s.waitSaved("").LastSegment()})
	o.Names = []string{name}
	r := newScenario(s.T, o)
	r.must(r.StartAll())
	return r, r.waitStable()
}

// After a restore on new hosts, the old ones start again. They have their own store, and elect a primary.
func TestBackup_OldHostsStayOutOfArchive(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{TTL: expiringTTL}, nil)
	s.waitBackups(1)
	s.waitStored(s.repo, s.Options.Scope, s.switchWAL(s.waitStable(), "CREATE TABLE t AS SELECT 1 AS i"))
	s.completeSegment(s.waitStable()) // it may remain unarchived
	for _, m := range s.Members {
		s.must(m.Crash(s.ctx))
	}
	r, restored := s.restoreLost("d")
	last := r.switchWAL(restored, "INSERT INTO t VALUES (2)")
	r.waitStored(s.repo, s.Options.Scope, last)
	r.must(restored.Crash(r.ctx)) // usually before it has taken a backup
	before := filesBelow(t, s.repo+"/archive")

	for _, m := range s.Members {
		s.must(m.PowerOn(s.ctx))
	}
	old := s.waitStable()
	s.switchWAL(old, "INSERT INTO t VALUES (100)")
	s.waitCode(old, "archiving_withheld", true)
	if got := s.sql(old, "SELECT sum(i) FROM t"); got != "101" {
		t.Errorf("the old hosts have the sum %s, want 101: they have replayed the new cluster's WAL", got)
	}
	for _, m := range s.Members {
		s.must(m.Crash(s.ctx))
	}
	if after := filesBelow(t, s.repo+"/archive"); !slices.Equal(before, after) {
		t.Errorf("the old hosts changed the archive from %v to %v", before, after)
	}
	again, m := s.restoreLost("e")
	if got := again.sql(m, "SELECT sum(i) FROM t"); got != "3" {
		t.Errorf("the second restore has the sum %s, want 3", got)
	}
}

// Hosts that never stopped, or that run an older version, can still archive a timeline that descends from the owner's.
func TestBackup_LeaderRecordsForeignTimeline(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Names: onlyPrimary()}, nil)
	m := s.waitStable()
	first := s.waitBackups(1).Repos[0].Backups[0]
	history := filepath.Join(pgtest.Dir(t), "00000009.history")
	text := fmt.Appendf(nil, "%d\t%s\tno recovery target specified\n", first.Timeline, first.StopLSN)
	s.must(os.WriteFile(history, text, 0o644))
	s.pgbackrest(m, "--no-archive-async", "archive-push", history)
	recorded := func(o backup.Overview) bool {
		all := o.Repos[0].Backups
		return all[len(all)-1].Annotations[repo.TimelinesAnnotation] == "0 9"
	}
	s.waitOverview("the record of timeline 9", recorded)
	s.pghactl("backup", "now")
	if c := s.waitSaved(""); !recorded(s.overview()) || c.OwnerTimeline() != first.Timeline {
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
	s := newBackupScenario(t, cluster.Options{Names: oneStandby(), Agent: filepath.Join(previous, "pgha-agent")},
		map[string]any{"logical": map[string]any{"to": dumps}})
	primary, standby := s.waitStable(), s.standby()
	old := s.waitBackups(1).Repos[0].Backups[0]
	oldDump := s.waitDumps(dump.Complete)[0]
	s.waitOutput("last_full", "store", "get", "pgha/backup")
	s.waitStored(s.repo, s.Options.Scope, s.switchWAL(primary, "CREATE TABLE t AS SELECT 1 AS i"))
	markers := func() []string {
		inRepo, _ := filepath.Glob(s.repo + "/pgha-marker-*")
		inDumps, _ := filepath.Glob(dumps + "/pgha-marker-*")
		return append(inRepo, inDumps...)
	}
	if found := markers(); len(found) > 0 {
		t.Fatalf("the previous release has written the markers %v", found)
	}
	upgrade := func(m *cluster.Member) {
		s.must(m.Stop(s.ctx))
		s.must(m.Install(filepath.Join(bin, "pgha-agent")))
		s.must(m.Start())
		s.waitStable()
	}
	upgrade(standby)
	s.waitStored(s.repo, s.Options.Scope, s.switchWAL(primary, "INSERT INTO t VALUES (2)"))
	s.mustPghactl("switchover", "--force")
	upgrade(primary)
	s.must(s.WaitFor(s.ctx, backupTimeout, "a marker in each directory", func(context.Context) (bool, string) {
		return len(markers()) == 2, fmt.Sprint(markers())
	}))
	s.waitStored(s.repo, s.Options.Scope, s.switchWAL(s.waitStable(), "INSERT INTO t VALUES (3)"))
	s.pghactl("backup", "now", "--logical")
	s.waitDumps(dump.Complete, dump.Complete)
	s.checkListed(s.pghactl("edit-config", "--force", "-s", "pgha.backup.logical.keep=2"), []string{oldDump.Name}, 1)
	s.pghactl("backup", "now", "--logical")
	if left := s.waitDumps(dump.Complete, dump.Complete); left[0].Name == oldDump.Name {
		t.Errorf("the dump of the previous release does not expire: %+v", left)
	}
	if r := s.overview().Repos[0]; len(r.Backups) != 1 || len(r.Window.Gaps) > 0 || !r.Window.Includes(old.Name) {
		t.Errorf("want the backup %s and all WAL since, got %+v", old.Name, r)
	}
	for _, m := range s.Members {
		s.must(m.Crash(s.ctx))
	}
	r, m := s.restoreLost("d")
	if got := r.sql(m, "SELECT sum(i) FROM t"); got != "6" {
		t.Errorf("the restored rows add up to %s, want 6", got)
	}
	r.waitBackups(2)
}
