//go:build integration

package storage

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const damagedRows = "10000"

// createPages creates the table t, and returns its file once all members have written it.
func createPages(s *harness.Scenario, primary *cluster.Member) (file string) {
	s.Helper()
	s.SQL(primary, "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT i FROM generate_series(1, "+damagedRows+") i")
	s.SQL(primary, "VACUUM FREEZE t")
	s.SQL(primary, "CHECKPOINT")
	lsn := s.SQL(primary, "SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(primary) {
		s.WaitTrue(m, "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'")
		s.SQL(m, "CHECKPOINT")
	}
	return s.SQL(primary, "SELECT pg_relation_filepath('t')")
}

// damagePage overwrites a sector at the end of the second page of a file.
func damagePage(s *harness.Scenario, m *cluster.Member, file string) {
	s.Helper()
	f, err := os.OpenFile(filepath.Join(m.DataDir(), file), os.O_WRONLY, 0)
	s.Must(err)
	defer f.Close()
	_, err = f.WriteAt(bytes.Repeat([]byte{0xA5}, 512), 31*512)
	s.Must(err)
}

// waitDamaged waits until a member's status has or lacks the problem data_damaged.
func waitDamaged(s *harness.Scenario, m *cluster.Member, want bool) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, fmt.Sprintf("data_damaged on %s to be %t", m.Name, want), func(ctx context.Context) (bool, string) {
		r, err := m.HTTP(ctx, http.MethodGet, "/pgha/status", nil)
		return err == nil && strings.Contains(r.Body, `"data_damaged"`) == want, fmt.Sprint(r.Body, err)
	}))
}

// tryReinit requests a clone of each member. Whether the command reports a refusal depends on the duration of the check.
func tryReinit(s *harness.Scenario, members []*cluster.Member) {
	s.Helper()
	for _, m := range members {
		_, err := m.HTTP(s.Ctx, http.MethodPost, "/reinitialize", map[string]any{})
		s.Must(err)
	}
}

// TestDamage_PrimaryHandsOverOnce damages the primary, where a query finds it, and one standby, where only the check does.
func TestDamage_PrimaryHandsOverOnce(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	first := s.WaitStable()
	bad, good := s.Others(first)[0], s.Others(first)[1]
	file := createPages(s, first)
	s.CtlSucceeds("check-pages")
	damagePage(s, first, file)
	damagePage(s, bad, file)
	s.CtlSucceeds("pause", "--wait")
	s.CtlSucceeds("restart", first.Name, "--force") // empties the shared buffers
	s.WaitStable()
	if _, err := first.SQL(s.Ctx, "SELECT count(*) FROM t"); err == nil || !strings.Contains(err.Error(), "invalid page") {
		t.Fatalf("the query did not read the damaged page: %v", err)
	}
	s.WaitOutput("stays the primary: the cluster is in maintenance mode", "list")
	s.WaitOutput("checksum failure in database postgres", "list")
	s.CtlFails("the leader has damaged pages", "reinit", good.Name, "--force")

	w, fault := s.NewWriter(cluster.WriterOptions{}), cluster.Mono()
	s.CtlSucceeds("resume")
	s.Must(s.WaitRole(s.Ctx, good, "primary", harness.RecoveryTimeout))
	waitDamaged(s, bad, true)
	s.WaitRoleChanges(1)
	s.WaitOutput("rebuild the member: pghactl reinit "+first.Name, "list")
	s.WaitQuery(good, "SELECT count(*) FROM t", damagedRows)
	s.WaitTrue(first, "SELECT pg_is_in_recovery()")
	s.CtlSucceeds("list")
	for _, m := range []*cluster.Member{first, bad} {
		if code := m.Code(s.Ctx, "/replica"); code != http.StatusServiceUnavailable {
			t.Errorf("/replica of the damaged member %s returned %d", m.Name, code)
		}
	}

	s.Must(first.Crash(s.Ctx)) // PostgreSQL forgets its counter
	s.Must(first.PowerOn(s.Ctx))
	s.WaitQuery(first, "SELECT sum(checksum_failures) FROM pg_stat_database", "0")
	waitDamaged(s, first, true)

	s.CtlSucceeds("reinit", bad.Name, "--force", "--wait")
	waitDamaged(s, bad, false)
	s.WaitQuery(bad, "SELECT count(*) FROM t", damagedRows)
	s.WaitForVoters(2)
	s.CtlSucceeds("switchover", "--candidate", first.Name, "--force")
	s.WaitOutput("stays the primary: it has already begun a handover once", "list")
	s.SQL(first, "DROP TABLE t")
	s.CtlSucceeds("acknowledge-damage", first.Name, "--force")
	waitDamaged(s, first, false)
	s.CtlSucceeds("check-pages", first.Name, "-o", "json")
	s.WaitStable()
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// TestDamage_UnknownDamageKeepsSoundCopies reinitializes both standbys before anything has read the primary's damaged
// page. Their volumes have no space for a second copy.
func TestDamage_UnknownDamageKeepsSoundCopies(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const size = 480 << 20
	s := harness.New(t, cluster.Options{Volumes: map[string]int64{"a": size, "b": size, "c": size}})
	first := s.WaitStable()
	file := createPages(s, first)
	for _, m := range s.Members {
		s.SQL(m, "COPY (SELECT) TO PROGRAM 'fallocate -l 220M base/1/ballast'")
		checkMoreThanHalfFull(s, m)
	}
	damagePage(s, first, file)
	tryReinit(s, s.Others(first))
	s.Must(s.WaitEvent(s.Ctx, s.Others(first)[0], harness.RecoveryTimeout,
		cluster.JobFailed("clone").With("the last sound copy", "checksum verification failed")))
	waitDamaged(s, first, true) // the checks are evidence about their source
	next, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, first)
	s.Must(err)
	for _, m := range s.Others(first) {
		s.WaitQuery(m, "SELECT count(*) FROM t", damagedRows)
		if m.Logged("deleted data") {
			t.Errorf("UNSAFE: %s deleted data", m.Name)
		}
	}
	s.WaitTrue(first, "SELECT pg_is_in_recovery()")
	s.CtlSucceeds("reinit", first.Name, "--force", "--wait")
	if !first.Reported(cluster.Rule("space.nothing_lost")) {
		t.Errorf("%s did not delete its data after the check of %s", first.Name, next.Name)
	}
	waitDamaged(s, first, false)
	s.WaitQuery(first, "SELECT count(*) FROM t", damagedRows)
}

// TestDamage_LastStandbyIsNotReplaced is the same history with enough space to preserve the data.
func TestDamage_LastStandbyIsNotReplaced(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	first := s.WaitStable()
	damagePage(s, first, createPages(s, first))
	tryReinit(s, s.Others(first))
	_, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, first)
	s.Must(err)
	s.WaitForVoters(2)
	for _, m := range s.Others(first) {
		s.WaitQuery(m, "SELECT count(*) FROM t", damagedRows)
	}
}

// TestDamage_CloneReportsItsSource reinitializes one standby, which then finds the damage in its base backup.
func TestDamage_CloneReportsItsSource(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	first := s.WaitStable()
	m := s.Others(first)[0]
	damagePage(s, first, createPages(s, first))
	s.CtlSucceeds("reinit", m.Name, "--force")
	s.Must(s.WaitLog(s.Ctx, m, harness.RecoveryTimeout, "the source has damaged pages", "previous data in"))
	// The source shows the first evidence that it gets, which may be PostgreSQL's own count of the same failure.
	s.Must(s.WaitLog(s.Ctx, first, harness.ShortTimeout, `"path": "/pgha/damage/report"`, `"code": 200`))
	s.WaitOutput(first.Name+": the data is damaged", "list")
	s.Must(s.WaitLog(s.Ctx, first, harness.RecoveryTimeout, "checking a standby before a switchover"))
	_, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, first)
	s.Must(err)
	s.WaitForVoters(2)
	s.WaitQuery(m, "SELECT count(*) FROM t", damagedRows)
}

// TestDamage_StandbyDiesInReplay damages a page of a standby. Full page writes are off, because replay would
// otherwise replace the page without reading it. Many records without a page come first, so that each start accepts
// connections for a while before it fails.
func TestDamage_StandbyDiesInReplay(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"full_page_writes": "off"}})
	primary := s.WaitStable()
	m, file := s.Others(primary)[0], createPages(s, primary)
	damagePage(s, m, file)
	s.CtlSucceeds("restart", m.Name, "--force")
	s.WaitStable()
	s.SQL(primary, "SELECT count(pg_logical_emit_message(false, '', '')) FROM generate_series(1, 500000)")
	s.SQL(primary, "DELETE FROM t WHERE i = 300")
	s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout,
		cluster.Problem("data_damaged").With("WAL replay failed: invalid page in block 1")))
	s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.JobCompleted("clone")))
	waitDamaged(s, m, false)
	s.WaitQuery(m, "SELECT count(*) FROM t", "9999")
}

// TestDamage_SessionCannotForgeEvidence imitates the log of a failed replay before a restart.
func TestDamage_SessionCannotForgeEvidence(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	m, role := s.Others(primary)[0], s.SQL(primary, "SELECT min(usename) FROM pg_stat_replication")
	s.SQL(primary, "ALTER ROLE "+role+" NOLOGIN") // a failure counts as a failed start only until the standby streams
	s.MarkLogs()
	s.Must(syscall.Kill(m.PostmasterPID(), syscall.SIGINT))
	s.Must(s.WaitLog(s.Ctx, m, harness.RecoveryTimeout, "PostgreSQL is stopped"))
	for range 2 {
		s.MarkLogs()
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.Rule("member.not_streaming")))
		startup, err := strconv.Atoi(s.SQL(m, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
		s.Must(err)
		s.SQL(m, fmt.Sprintf(`DO $$ BEGIN RAISE LOG 'invalid page in block 1 of relation base/5/1 [%d] FATAL:'; END $$`, startup))
		s.Must(syscall.Kill(startup, syscall.SIGTERM)) // it exits as it does when sessions have filled the lock table
		s.Must(s.WaitLog(s.Ctx, m, harness.RecoveryTimeout, "the isolated start found no fault"))
	}
	s.SQL(primary, "ALTER ROLE "+role+" LOGIN")
	s.WaitStable()
	for _, name := range []string{"damage.json", "preserved"} {
		if _, err := os.Stat(filepath.Join(m.StateDir(), name)); !os.IsNotExist(err) {
			t.Errorf("%s has %s: %v", m.Name, name, err)
		}
	}
}

// The archive has a segment of another history, which the primary's next segment does not continue.
func TestDamage_ForeignSegmentIsReplaced(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive, fork := pgtest.Dir(t), filepath.Join(pgtest.Dir(t), "data")
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"restore_command": "cp " + archive + "/%f %p"}})
	primary := s.WaitStable()
	m := s.Others(primary)[0]
	s.SQL(primary, "CREATE TABLE t (history text)")
	s.WaitQuery(m, "SELECT count(*) FROM t", "0")
	s.Must(m.Stop(s.Ctx))
	segment := s.SQL(primary, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
	pgtest.Run(t, "sh", "-ec", `cp -a "$1" "$2"; cd "$2"; rm standby.signal; : >postgresql.conf
		printf '%s\n' "INSERT INTO t VALUES ('foreign')" "SELECT pg_switch_wal()" |
			"$3/postgres" --single -D . -c wal_keep_size=1GB postgres
		cp "pg_wal/$4" "$5"`, "sh", m.DataDir(), fork, s.Options.PostgresBin, segment, archive)
	s.SQL(primary, "INSERT INTO t SELECT 'own' FROM generate_series(1, 1000)")
	s.SQL(primary, "SELECT pg_switch_wal()")
	s.SQL(primary, "CHECKPOINT")
	s.Must(os.Remove(filepath.Join(primary.DataDir(), "pg_wal", segment))) // as if it had been recycled
	s.Must(m.Start())
	s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.Rule("member.diverged").With("replay cannot pass")))
	s.WaitQuery(m, "SELECT string_agg(DISTINCT history, ',') FROM t", "own")
	s.WaitStable()
}

func TestDamage_BackupReportsPagesAndKeepsOlderBackups(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	section := map[string]any{"to": pgtest.Dir(t)}
	cluster.Section(section, "pgbackrest", "global")["repo1-retention-full"] = 2
	s := harness.New(t, cluster.Options{
		Config: func(_ string, file map[string]any) {
			cluster.Section(file, "pgha", "declared", "pgha")["backup"] = section
		},
	})
	sound := s.WaitBackups(1).Repos[0].Backups[0]
	primary := s.WaitStable()
	file := createPages(s, primary)
	for _, m := range s.Members {
		damagePage(s, m, file)
	}
	// Three backups are more than the retention keeps. Each copies a member that is not yet known to be damaged.
	for _, m := range append(s.Others(primary), primary) {
		s.MustPghactl("backup", "now", "--type", "full")
		remedy := "pghactl reinit "
		if m == primary { // no sound member is left
			remedy = "pghactl acknowledge-damage "
		}
		s.WaitOutput(remedy+m.Name, "list")
		s.Must(s.WaitEvent(s.Ctx, m, harness.ShortTimeout, cluster.Problem("data_damaged").With("backup: invalid page checksum")))
	}
	s.WaitOutput("contains damaged pages", "list")
	if oldest := s.WaitBackups(4).Repos[0].Backups[0]; oldest.Name != sound.Name || oldest.PageErrors {
		t.Errorf("the oldest backup is %+v, want %s", oldest, sound.Name)
	}
}
