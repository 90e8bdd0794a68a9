//go:build integration

package integration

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
)

const damagedRows = "10000"

// createPages creates the table t, and returns its file once all members have written it.
func (s *scenario) createPages(primary *cluster.Member) (file string) {
	s.Helper()
	s.sql(primary, "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT i FROM generate_series(1, "+damagedRows+") i")
	s.sql(primary, "VACUUM FREEZE t")
	s.sql(primary, "CHECKPOINT")
	lsn := s.sql(primary, "SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(primary) {
		s.waitTrue(m, "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'")
		s.sql(m, "CHECKPOINT")
	}
	return s.sql(primary, "SELECT pg_relation_filepath('t')")
}

// damagePage overwrites a sector at the end of the second page of a file.
func (s *scenario) damagePage(m *cluster.Member, file string) {
	s.Helper()
	f, err := os.OpenFile(filepath.Join(m.DataDir(), file), os.O_WRONLY, 0)
	s.must(err)
	defer f.Close()
	_, err = f.WriteAt(bytes.Repeat([]byte{0xA5}, 512), 31*512)
	s.must(err)
}

// waitDamaged waits until a member's status has or lacks the problem data_damaged.
func (s *scenario) waitDamaged(m *cluster.Member, want bool) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, fmt.Sprintf("data_damaged on %s to be %t", m.Name, want), func(ctx context.Context) (bool, string) {
		r, err := m.HTTP(ctx, http.MethodGet, "/pgha/status", nil)
		return err == nil && strings.Contains(r.Body, `"data_damaged"`) == want, fmt.Sprint(r.Body, err)
	}))
}

// tryReinit requests a clone of each member. Whether the command reports a refusal depends on the duration of the check.
func (s *scenario) tryReinit(members []*cluster.Member) {
	s.Helper()
	for _, m := range members {
		_, err := m.HTTP(s.ctx, http.MethodPost, "/reinitialize", map[string]any{})
		s.must(err)
	}
}

// TestDamage_PrimaryHandsOverOnce damages the primary, where a query finds it, and one standby, where only the check does.
func TestDamage_PrimaryHandsOverOnce(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	first := s.waitStable()
	bad, good := s.Others(first)[0], s.Others(first)[1]
	file := s.createPages(first)
	s.ctlSucceeds("check-pages")
	s.damagePage(first, file)
	s.damagePage(bad, file)
	s.ctlSucceeds("pause", "--wait")
	s.ctlSucceeds("restart", first.Name, "--force") // empties the shared buffers
	s.waitStable()
	if _, err := first.SQL(s.ctx, "SELECT count(*) FROM t"); err == nil || !strings.Contains(err.Error(), "invalid page") {
		t.Fatalf("the query did not read the damaged page: %v", err)
	}
	s.waitOutput("stays the primary: the cluster is in maintenance mode", "list")
	s.waitOutput("checksum failure in database postgres", "list")
	s.ctlFails("the leader has damaged pages", "reinit", good.Name, "--force")

	w, fault := s.startWriter(cluster.WriterOptions{}), cluster.Mono()
	s.ctlSucceeds("resume")
	s.must(s.WaitRole(s.ctx, good, "primary", recoveryTimeout))
	s.waitDamaged(bad, true)
	s.waitRoleChanges(1)
	s.waitOutput("rebuild the member: pghactl reinit "+first.Name, "list")
	s.waitQuery(good, "SELECT count(*) FROM t", damagedRows)
	s.waitTrue(first, "SELECT pg_is_in_recovery()")
	s.ctlSucceeds("list")
	for _, m := range []*cluster.Member{first, bad} {
		if code := m.Code(s.ctx, "/replica"); code != http.StatusServiceUnavailable {
			t.Errorf("/replica of the damaged member %s returned %d", m.Name, code)
		}
	}

	s.must(first.Crash(s.ctx)) // PostgreSQL forgets its counter
	s.must(first.PowerOn(s.ctx))
	s.waitQuery(first, "SELECT sum(checksum_failures) FROM pg_stat_database", "0")
	s.waitDamaged(first, true)

	s.ctlSucceeds("reinit", bad.Name, "--force", "--wait")
	s.waitDamaged(bad, false)
	s.waitQuery(bad, "SELECT count(*) FROM t", damagedRows)
	s.waitVoters(2)
	s.ctlSucceeds("switchover", "--candidate", first.Name, "--force")
	s.waitOutput("stays the primary: it has already begun a handover once", "list")
	s.sql(first, "DROP TABLE t")
	s.ctlSucceeds("acknowledge-damage", first.Name, "--force")
	s.waitDamaged(first, false)
	s.ctlSucceeds("check-pages", first.Name, "-o", "json")
	s.waitStable()
	s.verify(noLoss, fault, w, nil)
}

// TestDamage_UnknownDamageKeepsSoundCopies reinitializes both standbys before anything has read the primary's damaged
// page. Their volumes have no space for a second copy.
func TestDamage_UnknownDamageKeepsSoundCopies(t *testing.T) {
	t.Parallel()
	const size = 480 << 20
	s := newScenario(t, cluster.Options{Volumes: map[string]int64{"a": size, "b": size, "c": size}})
	first := s.waitStable()
	file := s.createPages(first)
	for _, m := range s.Members {
		s.sql(m, "COPY (SELECT) TO PROGRAM 'fallocate -l 220M base/1/ballast'")
		s.checkMoreThanHalfFull(m)
	}
	s.damagePage(first, file)
	s.tryReinit(s.Others(first))
	s.must(s.WaitEvent(s.ctx, s.Others(first)[0], recoveryTimeout,
		cluster.JobFailed("clone").With("the last sound copy", "checksum verification failed")))
	s.waitDamaged(first, true) // the checks are evidence about their source
	next, err := s.WaitPrimary(s.ctx, recoveryTimeout, first)
	s.must(err)
	for _, m := range s.Others(first) {
		s.waitQuery(m, "SELECT count(*) FROM t", damagedRows)
		if m.Logged("deleted data") {
			t.Errorf("%s deleted data", m.Name)
		}
	}
	s.waitTrue(first, "SELECT pg_is_in_recovery()")
	s.ctlSucceeds("reinit", first.Name, "--force", "--wait")
	if !first.Reported(cluster.Rule("space.nothing_lost")) {
		t.Errorf("%s did not delete its data after the check of %s", first.Name, next.Name)
	}
	s.waitDamaged(first, false)
	s.waitQuery(first, "SELECT count(*) FROM t", damagedRows)
}

// TestDamage_LastStandbyIsNotReplaced is the same history with enough space to preserve the data.
func TestDamage_LastStandbyIsNotReplaced(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	first := s.waitStable()
	s.damagePage(first, s.createPages(first))
	s.tryReinit(s.Others(first))
	_, err := s.WaitPrimary(s.ctx, recoveryTimeout, first)
	s.must(err)
	s.waitVoters(2)
	for _, m := range s.Others(first) {
		s.waitQuery(m, "SELECT count(*) FROM t", damagedRows)
	}
}

// TestDamage_CloneReportsItsSource reinitializes one standby, which then finds the damage in its base backup.
func TestDamage_CloneReportsItsSource(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	first := s.waitStable()
	m := s.Others(first)[0]
	s.damagePage(first, s.createPages(first))
	s.ctlSucceeds("reinit", m.Name, "--force")
	s.must(s.WaitLog(s.ctx, m, recoveryTimeout, "the source has damaged pages", "previous data in"))
	// The source shows the first evidence that it gets, which may be PostgreSQL's own count of the same failure.
	s.must(s.WaitLog(s.ctx, first, shortTimeout, `"path": "/pgha/damage/report"`, `"code": 200`))
	s.waitOutput(first.Name+": the data is damaged", "list")
	s.must(s.WaitLog(s.ctx, first, recoveryTimeout, "checking a standby before a switchover"))
	_, err := s.WaitPrimary(s.ctx, recoveryTimeout, first)
	s.must(err)
	s.waitVoters(2)
	s.waitQuery(m, "SELECT count(*) FROM t", damagedRows)
}

// TestDamage_StandbyDiesInReplay damages a page of a standby. Full page writes are off, because replay would
// otherwise replace the page without reading it. Many records without a page come first, so that each start accepts
// connections for a while before it fails.
func TestDamage_StandbyDiesInReplay(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"full_page_writes": "off"}})
	primary := s.waitStable()
	m, file := s.Others(primary)[0], s.createPages(primary)
	s.damagePage(m, file)
	s.ctlSucceeds("restart", m.Name, "--force")
	s.waitStable()
	s.sql(primary, "SELECT count(pg_logical_emit_message(false, '', '')) FROM generate_series(1, 500000)")
	s.sql(primary, "DELETE FROM t WHERE i = 300")
	s.must(s.WaitEvent(s.ctx, m, recoveryTimeout,
		cluster.Problem("data_damaged").With("WAL replay failed: invalid page in block 1")))
	s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.JobCompleted("clone")))
	s.waitDamaged(m, false)
	s.waitQuery(m, "SELECT count(*) FROM t", "9999")
}

// TestDamage_SessionCannotForgeEvidence imitates the log of a failed replay before a restart.
func TestDamage_SessionCannotForgeEvidence(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	m, role := s.Others(primary)[0], s.sql(primary, "SELECT min(usename) FROM pg_stat_replication")
	s.sql(primary, "ALTER ROLE "+role+" NOLOGIN") // a failure counts as a failed start only until the standby streams
	s.MarkLogs()
	s.must(syscall.Kill(m.PostmasterPID(), syscall.SIGINT))
	s.must(s.WaitLog(s.ctx, m, recoveryTimeout, "PostgreSQL is stopped"))
	for range 2 {
		s.MarkLogs()
		s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.Rule("member.not_streaming")))
		startup, err := strconv.Atoi(s.sql(m, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
		s.must(err)
		s.sql(m, fmt.Sprintf(`DO $$ BEGIN RAISE LOG 'invalid page in block 1 of relation base/5/1 [%d] FATAL:'; END $$`, startup))
		s.must(syscall.Kill(startup, syscall.SIGTERM)) // it exits as it does when sessions have filled the lock table
		s.must(s.WaitLog(s.ctx, m, recoveryTimeout, "the isolated start found no fault"))
	}
	s.sql(primary, "ALTER ROLE "+role+" LOGIN")
	s.waitStable()
	for _, name := range []string{"damage.json", "preserved"} {
		if _, err := os.Stat(filepath.Join(m.StateDir(), name)); !os.IsNotExist(err) {
			t.Errorf("%s has %s: %v", m.Name, name, err)
		}
	}
}

// The archive has a segment of another history, which the primary's next segment does not continue.
func TestDamage_ForeignSegmentIsReplaced(t *testing.T) {
	t.Parallel()
	archive, fork := pgtest.Dir(t), filepath.Join(pgtest.Dir(t), "data")
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"restore_command": "cp " + archive + "/%f %p"}})
	primary := s.waitStable()
	m := s.Others(primary)[0]
	s.sql(primary, "CREATE TABLE t (history text)")
	s.waitQuery(m, "SELECT count(*) FROM t", "0")
	s.must(m.Stop(s.ctx))
	segment := s.sql(primary, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
	pgtest.Run(t, "sh", "-ec", `cp -a "$1" "$2"; cd "$2"; rm standby.signal; : >postgresql.conf
		printf '%s\n' "INSERT INTO t VALUES ('foreign')" "SELECT pg_switch_wal()" |
			"$3/postgres" --single -D . -c wal_keep_size=1GB postgres
		cp "pg_wal/$4" "$5"`, "sh", m.DataDir(), fork, s.Options.PostgresBin, segment, archive)
	s.sql(primary, "INSERT INTO t SELECT 'own' FROM generate_series(1, 1000)")
	s.sql(primary, "SELECT pg_switch_wal()")
	s.sql(primary, "CHECKPOINT")
	s.must(os.Remove(filepath.Join(primary.DataDir(), "pg_wal", segment))) // as if it had been recycled
	s.must(m.Start())
	s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.Rule("member.diverged").With("replay cannot pass")))
	s.waitQuery(m, "SELECT string_agg(DISTINCT history, ',') FROM t", "own")
	s.waitStable()
}

func TestDamage_BackupReportsPagesAndKeepsOlderBackups(t *testing.T) {
	t.Parallel()
	section := map[string]any{"to": pgtest.Dir(t)}
	cluster.Section(section, "pgbackrest", "global")["repo1-retention-full"] = 2
	s := newScenario(t, cluster.Options{
		Config: func(_ string, file map[string]any) {
			cluster.Section(file, "pgha", "declared", "pgha")["backup"] = section
		},
	})
	sound := s.waitBackups(1).Repos[0].Backups[0]
	primary := s.waitStable()
	file := s.createPages(primary)
	for _, m := range s.Members {
		s.damagePage(m, file)
	}
	// Three backups are more than the retention keeps. Each copies a member that is not yet known to be damaged.
	for _, m := range append(s.Others(primary), primary) {
		s.mustPghactl("backup", "now", "--type", "full")
		remedy := "pghactl reinit "
		if m == primary { // no sound member is left
			remedy = "pghactl acknowledge-damage "
		}
		s.waitOutput(remedy+m.Name, "list")
		s.must(s.WaitEvent(s.ctx, m, shortTimeout, cluster.Problem("data_damaged").With("backup: invalid page checksum")))
	}
	s.waitOutput("contains damaged pages", "list")
	if oldest := s.waitBackups(4).Repos[0].Backups[0]; oldest.Name != sound.Name || oldest.PageErrors {
		t.Errorf("the oldest backup is %+v, want %s", oldest, sound.Name)
	}
}
