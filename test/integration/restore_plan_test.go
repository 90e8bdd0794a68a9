//go:build integration && backups

package integration

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// startCopy creates a cluster from the repository, and returns it with its primary. source is added to its data_source.
func (s *backupScenario) startCopy(source map[string]any) (*scenario, *cluster.Member) {
	s.Helper()
	source["cluster"], source["backup"] = s.Options.Scope, s.repo
	c := newScenario(s.T, restoredFrom(cluster.Options{Scope: "copy"}, source))
	c.must(c.StartAll())
	return c, c.waitStable()
}

// Since version 2.55, pgBackRest by default refuses a backup that does not lead to the latest timeline.
func TestBackup_UndoFromDiscardedBackup(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: onlyPrimary()})
	only := s.waitStable()
	s.sql(only, "INSERT INTO orders VALUES (1)")
	s.sql(only, "SELECT pg_create_restore_point('early')")
	s.sql(only, "INSERT INTO orders VALUES (2)")
	s.mustPghactl("backup", "now", "--type", "incremental")
	discarded := s.overview().Repos[0].Backups[1].Name
	s.restore("--to-name", "early", "--member", only.Name, "--accept")
	s.archiveNow(s.waitOrders("1"))
	if out := s.restore("--to-latest", "--timeline", "1", "--member", only.Name, "--accept"); !strings.Contains(out, discarded) {
		t.Errorf("the restore did not use backup %s", discarded)
	}
	s.waitOrders("1 2")
}

func TestBackup_CopyKeepsSettingsAndAvoidsDamagedPages(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: onlyPrimary()})
	only := s.waitStable()
	s.sql(only, "ALTER SYSTEM SET work_mem = '77MB'")
	s.sql(only, "CREATE TABLE junk AS SELECT generate_series(1, 10000) AS i")
	s.mustPghactl("backup", "now")
	file, err := os.OpenFile(filepath.Join(only.DataDir(), s.sql(only, "SELECT pg_relation_filepath('junk')")), os.O_WRONLY, 0)
	s.must(err)
	defer file.Close()
	_, err = file.WriteAt([]byte("XXXX"), 12000)
	s.must(err)
	if out := s.pghactl("backup", "now"); !strings.Contains(out, "contains damaged pages") || strings.Contains(out, "Success") {
		t.Error("the backup does not report its damage")
	}
	damaged := s.overview().Repos[0].Backups[2].Name
	if out := s.pghactl("backup", "list"); strings.Count(out, ", damaged") != 1 || !strings.Contains(out, "last in "+damaged) {
		t.Errorf("the listing does not mark only backup %s", damaged)
	}
	s.checkRefused("contains damaged pages", "backup", "verify")

	c, primary := s.startCopy(map[string]any{})
	if got := c.sql(primary, "SELECT current_setting('work_mem') || ' ' || sum(i) FROM junk"); got != "77MB 50005000" {
		t.Errorf("got work_mem and the sum of the rows %s", got)
	}

	t.Log("a damaged backup can be restored, as it must be if there is no other")
	c, primary = s.startCopy(map[string]any{"backup_name": damaged})
	if _, err := primary.SQL(c.ctx, "SELECT sum(i) FROM junk"); err == nil || !strings.Contains(err.Error(), "invalid page") {
		t.Errorf("got %v, want the damaged page", err)
	}
}

// A test server that was restored by hand has archived a timeline of its own.
func TestBackup_RestoreIgnoresForeignTimeline(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: oneStandby()})
	primary := s.waitStable()
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	fork := s.sql(primary, "SELECT pg_current_wal_insert_lsn()")
	history := filepath.Join(pgtest.Dir(t), "00000013.history")
	s.must(os.WriteFile(history, []byte("1\t"+fork+"\tno recovery target specified\n"), 0o644))
	s.pgbackrest(primary, "archive-push", "--no-archive-async", history)
	s.archiveNow(primary)
	s.sql(primary, "INSERT INTO orders VALUES (2)")

	const report = "another cluster has archived timeline 19"
	if out := s.restore("--to-latest"); !strings.Contains(out, report) {
		t.Error("the plan does not report the foreign timeline")
	}
	s.checkOrders(s.waitRestore(election.RestoreReady), "1 2")
	s.restore("abandon")
	if out := s.pghactl("backup", "list"); !strings.Contains(out, report) || !strings.Contains(out, "(UTC, timeline 1)") {
		t.Error("the listing does not report the foreign timeline, or follows it")
	}

	s.waitOverview("the leader to record the foreign timeline", func(o backup.Overview) bool {
		return strings.HasSuffix(o.Repos[0].Backups[0].Annotations[repo.TimelinesAnnotation], " 19")
	})
	c, copied := s.startCopy(map[string]any{})
	c.checkOrders(copied, "1 2")
	if got := c.sql(copied, "SELECT timeline_id FROM pg_control_checkpoint()"); got != "20" {
		t.Errorf("the copy is on timeline %s, want the first above those in the archive", got)
	}
}
