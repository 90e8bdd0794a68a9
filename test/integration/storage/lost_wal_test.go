//go:build integration

package storage

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// electionTimeout allows for the old leader key to expire, and for one ttl of waiting for an absent member.
const electionTimeout = 2 * harness.RecoveryTimeout

// walSpot is a byte within a WAL record.
type walSpot struct {
	file       string
	offset     int64
	start, end pgstate.LSN // a range of records that includes it
}

// markWAL commits a record, and returns a byte of it. A larger record follows, so that its page is not written again.
func markWAL(s *harness.Scenario, primary *cluster.Member) (spot walSpot) {
	s.Helper()
	emit := func(size int) pgstate.LSN {
		lsn, err := pgstate.ParseLSN(s.SQL(primary,
			fmt.Sprintf("SELECT pg_logical_emit_message(true, 'test', repeat('x', %d))", size)))
		s.Must(err)
		return lsn
	}
	spot.start = emit(1)
	at := emit(400) - 100
	if at%8192 < 64 { // the page header
		at -= 100
	}
	spot.end = emit(10000)
	spot.file = s.SQL(primary, fmt.Sprintf("SELECT pg_walfile_name('%s')", at))
	spot.offset = int64(at % (16 << 20))
	return spot
}

// flipWAL inverts one bit in a member's WAL, and checks that PostgreSQL can no longer read it.
func flipWAL(s *harness.Scenario, m *cluster.Member, spot walSpot) {
	s.Helper()
	dir := filepath.Join(m.DataDir(), "pg_wal")
	timeline, err := strconv.ParseInt(spot.file[:8], 16, 32)
	s.Must(err)
	read := func() error {
		return exec.Command(filepath.Join(s.Options.PostgresBin, "pg_waldump"), "--quiet", "--path", dir,
			"--timeline", fmt.Sprint(timeline), "--start", spot.start.String(), "--end", spot.end.String()).Run()
	}
	s.Must(read())
	file, err := os.OpenFile(filepath.Join(dir, spot.file), os.O_RDWR, 0)
	s.Must(err)
	defer file.Close()
	b := make([]byte, 1)
	_, err = file.ReadAt(b, spot.offset)
	s.Must(err)
	_, err = file.WriteAt([]byte{b[0] ^ 1}, spot.offset)
	s.Must(err)
	if read() == nil {
		s.Fatal("the WAL is still readable")
	}
}

// commitAfterMark marks the WAL right after the leader has published its position, and commits rows to a new table.
// Only the other members' WAL then shows that these commits existed. The lagging standbys receive none of them.
func commitAfterMark(s *harness.Scenario, primary *cluster.Member, table string, lagging ...*cluster.Member) walSpot {
	s.Helper()
	s.SQL(primary, "CREATE TABLE "+table+" (i int)")
	s.SQL(primary, "CHECKPOINT")
	before, err := s.Get(s.Ctx, "status")
	s.Must(err)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a published position", func(ctx context.Context) (bool, string) {
		s.SQL(primary, "SELECT pg_logical_emit_message(true, 'test', 'x')")
		now, err := s.Get(ctx, "status")
		return err == nil && now != before, fmt.Sprint(now, err)
	}))
	for _, m := range lagging {
		s.Must(m.Freeze(s.Ctx, cluster.Server))
	}
	spot := markWAL(s, primary)
	s.SQL(primary, "INSERT INTO "+table+" SELECT generate_series(1, 100)")
	for _, m := range s.Others(append(lagging, primary)...) {
		waitRowCount(s, m, table, "100")
	}
	return spot
}

func waitRowCount(s *harness.Scenario, m *cluster.Member, table, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, want+" rows on "+m.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQLOnce(ctx, "SELECT count(*) FROM "+table)
		return got == want, fmt.Sprint(got, err)
	}))
}

// cutAllPower cuts the power of all hosts.
func cutAllPower(s *harness.Scenario) {
	s.Helper()
	s.Must(s.PowerCut(s.Ctx, s.Members...))
	s.MarkLogs()
}

func powerOnMembers(s *harness.Scenario, members ...*cluster.Member) {
	s.Helper()
	for _, m := range members {
		s.Must(m.PowerOn(s.Ctx))
	}
}

// checkRowsEverywhere waits for a complete cluster, in which every member must have the rows of commitAfterMark.
func checkRowsEverywhere(s *harness.Scenario, table string) *cluster.Member {
	s.Helper()
	_, err := s.WaitPrimary(s.Ctx, electionTimeout)
	s.Must(err)
	primary := s.WaitStable()
	for _, m := range s.Members {
		waitRowCount(s, m, table, "100")
	}
	return primary
}

// waitRuleOn waits until one of the members reports a decision of this rule.
func waitRuleOn(s *harness.Scenario, rule string, members ...*cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, electionTimeout, "rule "+rule, func(ctx context.Context) (bool, string) {
		var all string
		for _, m := range members {
			all += m.Why(ctx)
		}
		return strings.Contains(all, rule), all
	}))
}

func newScenarioWithDisks(t *testing.T) *harness.Scenario {
	t.Helper()
	return harness.New(t, cluster.Options{Network: cluster.Namespaces, Disks: []string{"a", "b", "c"}})
}

func TestLostWAL_OnPrimary(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	s.Step("all hosts lose power", func(s *harness.Scenario) {
		primary := s.WaitStable()
		spot := commitAfterMark(s, primary, "power")
		cutAllPower(s)
		flipWAL(s, primary, spot)
		powerOnMembers(s, s.Members...)
		checkRowsEverywhere(s, "power")
	})
	s.Step("one standby returns after the old key has expired", func(s *harness.Scenario) {
		primary := s.WaitStable()
		standbys := s.Others(primary)
		spot := commitAfterMark(s, primary, "late")
		cutAllPower(s)
		flipWAL(s, primary, spot)
		powerOnMembers(s, primary, standbys[0])
		waitRuleOn(s, "race.lost_wal", primary)
		s.WaitOutput("WAL is damaged", "list")
		powerOnMembers(s, standbys[1])
		checkRowsEverywhere(s, "late")
	})
	s.Step("a backend crashes", func(s *harness.Scenario) {
		primary := s.WaitStable()
		flipWAL(s, primary, commitAfterMark(s, primary, "backend"))
		s.Must(primary.Kill9(s.Ctx, cluster.Backend))
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
		s.Must(err)
		checkRowsEverywhere(s, "backend")
	})
}

// The only standby that has confirmed the commits loses them, so that the votes alone would discard them.
func TestLostWAL_OnConfirmingStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.WaitStable()
	standbys := s.Others(primary)
	spot := commitAfterMark(s, primary, "confirmed", standbys[1])
	cutAllPower(s)
	flipWAL(s, standbys[0], spot)
	powerOnMembers(s, standbys...)
	waitRuleOn(s, "freeze.wait_last_leader", standbys...)
	powerOnMembers(s, primary)
	if got := checkRowsEverywhere(s, "confirmed"); got != primary {
		t.Errorf("UNSAFE: %s leads instead of %s", got.Name, primary.Name)
	}
}

// The primary is lost, and the only standby with its last commits returns from an older copy of its disk.
func TestLostWAL_VoterReturnsFromSnapshot(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.WaitStable()
	reverted, lagging := s.Others(primary)[0], s.Others(primary)[1]
	s.SQL(primary, "CREATE TABLE snapshot (i int)")
	s.Must(lagging.Freeze(s.Ctx, cluster.Server)) // its etcd keeps running, and has the published position
	s.Must(reverted.SnapshotDisk())
	s.SQL(primary, "INSERT INTO snapshot SELECT generate_series(1, 100)")
	end, err := pgstate.ParseLSN(s.SQL(primary, "SELECT pg_current_wal_flush_lsn()"))
	s.Must(err)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the confirmed position", func(ctx context.Context) (bool, string) {
		status, err := s.Get(ctx, "status")
		return dcs.DecodeStatus(dcs.KV{Value: []byte(status)}).Confirmed.LSN >= end, fmt.Sprint(status, err)
	}))
	cutAllPower(s)
	s.Must(reverted.RevertDisk())
	powerOnMembers(s, reverted, lagging)
	waitRuleOn(s, "race.not_eligible", reverted) // the leader key has expired
	s.WaitOutput("reverted to an older snapshot", "list")
	powerOnMembers(s, primary)
	if got := checkRowsEverywhere(s, "snapshot"); got != primary {
		t.Errorf("UNSAFE: %s leads instead of %s", got.Name, primary.Name)
	}
}

// The standby loses commits that are newer than the published position, and the primary returns after the election.
func TestLostWAL_UnprovenElectionPreservesCommits(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.WaitStable()
	standbys := s.Others(primary)
	spot := commitAfterMark(s, primary, "unproven", standbys[1])
	cutAllPower(s)
	flipWAL(s, standbys[0], spot)
	powerOnMembers(s, standbys...)
	successor, err := s.WaitPrimary(s.Ctx, electionTimeout, primary)
	s.Must(err)
	waitRowCount(s, successor, "unproven", "0")
	powerOnMembers(s, primary)
	s.WaitStable()
	s.WaitOutput("of timeline 1 to rejoin", "history")
	s.WaitOutput("data loss: unknown", "history")
	if got := s.QueryPreserved(primary, "SELECT count(*) FROM unproven"); got != "100" {
		t.Errorf("UNSAFE: the preserved data directory has %s rows, want 100", got)
	}
}

// A standby that cannot reach its minimum recovery point reports no position, so the primary leads without it. That
// standby has no WAL that the primary lacks, and must not be kept for an operator.
func TestLostWAL_InconsistentStandbyRejoins(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	spot := commitAfterMark(s, primary, "replayed")
	s.SQL(standby, "CHECKPOINT")
	cutAllPower(s)
	flipWAL(s, standby, spot)
	powerOnMembers(s, s.Members...)
	checkRowsEverywhere(s, "replayed")
}

// The only intact copy of the commits returns after the damaged primary has given up waiting for it.
func TestLostWAL_LateCopyIsKept(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.WaitStable()
	lagging, intact := s.Others(primary)[0], s.Others(primary)[1]
	spot := commitAfterMark(s, primary, "kept", lagging)
	cutAllPower(s)
	flipWAL(s, primary, spot)
	powerOnMembers(s, primary, lagging)
	_, err := s.WaitPrimary(s.Ctx, electionTimeout)
	s.Must(err)
	waitRowCount(s, primary, "kept", "0")
	id, err := os.ReadFile(filepath.Join(intact.DataDir(), "pgha.data_id"))
	s.Must(err)
	powerOnMembers(s, intact)
	waitRuleOn(s, "member.keep_lost_wal", intact)
	s.WaitOutput("may contain acknowledged commits", "list")
	s.WaitOutput("pghactl reinit "+intact.Name, "list")
	if now, err := os.ReadFile(filepath.Join(intact.DataDir(), "pgha.data_id")); string(now) != string(id) {
		t.Fatalf("UNSAFE: the data of %s was replaced (%v)", intact.Name, err)
	}
	out, err := s.Pghactl("reinit", intact.Name, "--force")
	if err != nil {
		t.Fatal(out, err)
	}
	s.WaitStable()
}

// The successor is lost before the lagging standby has caught up with it, and the former primary returns.
func TestSuccessorLost_CompleteCopyLeads(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	loseSuccessor(newScenarioWithDisks(t), func(*cluster.Member) {})
}

// The lagging standby has already chosen the successor's timeline, which the next leader bypasses.
func TestSuccessorLost_StandbyLeavesAbandonedTimeline(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newScenarioWithDisks(t)
	var standby *cluster.Member
	loseSuccessor(s, func(lagging *cluster.Member) {
		standby = lagging
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the new history file", func(context.Context) (bool, string) {
			_, err := os.Stat(filepath.Join(lagging.DataDir(), "pg_wal", "00000002.history"))
			return err == nil, fmt.Sprint(err)
		}))
	})
	s.Must(s.WaitLog(s.Ctx, standby, harness.ShortTimeout, "may be waiting for timeline 2"))
}

// loseSuccessor cuts the power of the primary, and that of its successor after await has returned.
func loseSuccessor(s *harness.Scenario, await func(lagging *cluster.Member)) {
	s.Helper()
	first := s.WaitStable()
	successor, lagging := s.Others(first)[0], s.Others(first)[1]
	s.Must(successor.Throttle(3_000_000)) // the lagging standby would need minutes to catch up with it
	s.SQL(first, "CREATE TABLE successor (i int)")
	s.Must(lagging.Freeze(s.Ctx, cluster.Server))
	s.SQL(first, "CREATE TABLE bulk AS SELECT generate_series(1, 1000000)") // more than the socket buffers hold
	s.SQL(first, "INSERT INTO successor SELECT generate_series(1, 100)")
	s.Must(s.PowerCut(s.Ctx, first))
	s.Must(lagging.Thaw(s.Ctx))
	s.Must(s.WaitLog(s.Ctx, successor, electionTimeout, "leader key acquired"))
	await(lagging)
	s.Must(s.PowerCut(s.Ctx, successor))
	waitRowCount(s, lagging, "successor", "0")
	powerOnMembers(s, first)
	primary, err := s.WaitPrimary(s.Ctx, electionTimeout)
	s.Must(err)
	if got := s.SQL(primary, "SELECT count(*) FROM successor"); primary != first || got != "100" {
		s.Errorf("UNSAFE: %s leads with %s rows, want %s with 100", primary.Name, got, first.Name)
	}
}
