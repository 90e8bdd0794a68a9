//go:build integration && backups

package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// startCopy creates a cluster from the repository, and returns it with its primary. source is added to its data_source.
func startCopy(s *harness.BackupScenario, source map[string]any) (*harness.Scenario, *cluster.Member) {
	s.Helper()
	source["cluster"], source["backup"] = s.Options.Scope, s.Repo
	c := harness.New(s.T, restoredFrom(cluster.Options{Scope: "copy"}, source))
	c.Must(c.StartAll())
	return c, c.WaitStable()
}

// Since version 2.55, pgBackRest by default refuses a backup that does not lead to the latest timeline.
func TestBackup_UndoFromDiscardedBackup(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: harness.OnlyPrimary()})
	only := s.WaitStable()
	s.SQL(only, "INSERT INTO orders VALUES (1)")
	s.SQL(only, "SELECT pg_create_restore_point('early')")
	s.SQL(only, "INSERT INTO orders VALUES (2)")
	s.MustPghactl("backup", "now", "--type", "incremental")
	discarded := overview(s.Scenario).Repos[0].Backups[1].Name
	restore(s.Scenario, "--to-name", "early", "--member", only.Name, "--accept")
	s.ArchiveNow(waitOrders(s.Scenario, "1"))
	if out := restore(s.Scenario, "--to-latest", "--timeline", "1", "--member", only.Name, "--accept"); !strings.Contains(out, discarded) {
		t.Errorf("the restore did not use backup %s", discarded)
	}
	waitOrders(s.Scenario, "1 2")
}

func TestBackup_CopyKeepsSettingsAndAvoidsDamagedPages(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: harness.OnlyPrimary()})
	only := s.WaitStable()
	s.SQL(only, "ALTER SYSTEM SET work_mem = '77MB'")
	s.SQL(only, "CREATE TABLE junk AS SELECT generate_series(1, 10000) AS i")
	s.MustPghactl("backup", "now")
	file, err := os.OpenFile(filepath.Join(only.DataDir(), s.SQL(only, "SELECT pg_relation_filepath('junk')")), os.O_WRONLY, 0)
	s.Must(err)
	defer file.Close()
	_, err = file.WriteAt([]byte("XXXX"), 12000)
	s.Must(err)
	if out := pghactl(s.Scenario, "backup", "now"); !strings.Contains(out, "contains damaged pages") || strings.Contains(out, "Success") {
		t.Error("the backup does not report its damage")
	}
	damaged := overview(s.Scenario).Repos[0].Backups[2].Name
	if out := pghactl(s.Scenario, "backup", "list"); strings.Count(out, ", damaged") != 1 || !strings.Contains(out, "last in "+damaged) {
		t.Errorf("the listing does not mark only backup %s", damaged)
	}
	checkRefused(s.Scenario, "contains damaged pages", "backup", "verify")

	c, primary := startCopy(s, map[string]any{})
	if got := c.SQL(primary, "SELECT current_setting('work_mem') || ' ' || sum(i) FROM junk"); got != "77MB 50005000" {
		t.Errorf("got work_mem and the sum of the rows %s", got)
	}

	t.Log("a damaged backup can be restored, as it must be if there is no other")
	c, primary = startCopy(s, map[string]any{"backup_name": damaged})
	if _, err := primary.SQL(c.Ctx, "SELECT sum(i) FROM junk"); err == nil || !strings.Contains(err.Error(), "invalid page") {
		t.Errorf("got %v, want the damaged page", err)
	}
}

// A test server that was restored by hand has archived a timeline of its own.
func TestBackup_RestoreIgnoresForeignTimeline(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: oneStandby()})
	primary := s.WaitStable()
	s.SQL(primary, "INSERT INTO orders VALUES (1)")
	fork := s.SQL(primary, "SELECT pg_current_wal_insert_lsn()")
	history := filepath.Join(pgtest.Dir(t), "00000013.history")
	s.Must(os.WriteFile(history, []byte("1\t"+fork+"\tno recovery target specified\n"), 0o644))
	pgbackrest(s.Scenario, primary, "archive-push", "--no-archive-async", history)
	s.ArchiveNow(primary)
	s.SQL(primary, "INSERT INTO orders VALUES (2)")

	const report = "another cluster has archived timeline 19"
	if out := restore(s.Scenario, "--to-latest"); !strings.Contains(out, report) {
		t.Error("the plan does not report the foreign timeline")
	}
	checkOrders(s.Scenario, s.WaitRestore(election.RestoreReady), "1 2")
	restore(s.Scenario, "abandon")
	if out := pghactl(s.Scenario, "backup", "list"); !strings.Contains(out, report) || !strings.Contains(out, "(UTC, timeline 1)") {
		t.Error("the listing does not report the foreign timeline, or follows it")
	}

	s.WaitOverview("the leader to record the foreign timeline", func(o backupclient.Overview) bool {
		return strings.HasSuffix(o.Repos[0].Backups[0].Annotations[repo.TimelinesAnnotation], " 19")
	})
	c, copied := startCopy(s, map[string]any{})
	checkOrders(c, copied, "1 2")
	if got := c.SQL(copied, "SELECT timeline_id FROM pg_control_checkpoint()"); got != "20" {
		t.Errorf("the copy is on timeline %s, want the first above those in the archive", got)
	}
}
