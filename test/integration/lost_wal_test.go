//go:build integration

package integration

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
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// electionTimeout allows for the old leader key to expire, and for one ttl of waiting for an absent member.
const electionTimeout = 2 * recoveryTimeout

// walSpot is a byte within a WAL record.
type walSpot struct {
	file       string
	offset     int64
	start, end pgstate.LSN // a range of records that includes it
}

// markWAL commits a record, and returns a byte of it. A larger record follows, so that its page is not written again.
func (s *scenario) markWAL(primary *cluster.Member) (spot walSpot) {
	s.Helper()
	emit := func(size int) pgstate.LSN {
		lsn, err := pgstate.ParseLSN(s.sql(primary,
			fmt.Sprintf("SELECT pg_logical_emit_message(true, 'test', repeat('x', %d))", size)))
		s.must(err)
		return lsn
	}
	spot.start = emit(1)
	at := emit(400) - 100
	if at%8192 < 64 { // the page header
		at -= 100
	}
	spot.end = emit(10000)
	spot.file = s.sql(primary, fmt.Sprintf("SELECT pg_walfile_name('%s')", at))
	spot.offset = int64(at % (16 << 20))
	return spot
}

// flipWAL inverts one bit in a member's WAL, and checks that PostgreSQL can no longer read it.
func (s *scenario) flipWAL(m *cluster.Member, spot walSpot) {
	s.Helper()
	dir := filepath.Join(m.DataDir(), "pg_wal")
	timeline, err := strconv.ParseInt(spot.file[:8], 16, 32)
	s.must(err)
	read := func() error {
		return exec.Command(filepath.Join(s.Options.PostgresBin, "pg_waldump"), "--quiet", "--path", dir,
			"--timeline", fmt.Sprint(timeline), "--start", spot.start.String(), "--end", spot.end.String()).Run()
	}
	s.must(read())
	file, err := os.OpenFile(filepath.Join(dir, spot.file), os.O_RDWR, 0)
	s.must(err)
	defer file.Close()
	b := make([]byte, 1)
	_, err = file.ReadAt(b, spot.offset)
	s.must(err)
	_, err = file.WriteAt([]byte{b[0] ^ 1}, spot.offset)
	s.must(err)
	if read() == nil {
		s.Fatal("the WAL is still readable")
	}
}

// commitAfterMark marks the WAL right after the leader has published its position, and commits rows to a new table.
// Only the other members' WAL then shows that these commits existed. The lagging standbys receive none of them.
func (s *scenario) commitAfterMark(primary *cluster.Member, table string, lagging ...*cluster.Member) walSpot {
	s.Helper()
	s.sql(primary, "CREATE TABLE "+table+" (i int)")
	s.sql(primary, "CHECKPOINT")
	before, err := s.Get(s.ctx, "status")
	s.must(err)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a published position", func(ctx context.Context) (bool, string) {
		s.sql(primary, "SELECT pg_logical_emit_message(true, 'test', 'x')")
		now, err := s.Get(ctx, "status")
		return err == nil && now != before, fmt.Sprint(now, err)
	}))
	for _, m := range lagging {
		s.must(m.Freeze(s.ctx, cluster.Server))
	}
	spot := s.markWAL(primary)
	s.sql(primary, "INSERT INTO "+table+" SELECT generate_series(1, 100)")
	for _, m := range s.Others(append(lagging, primary)...) {
		s.waitRowCount(m, table, "100")
	}
	return spot
}

func (s *scenario) waitRowCount(m *cluster.Member, table, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, want+" rows on "+m.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQLOnce(ctx, "SELECT count(*) FROM "+table)
		return got == want, fmt.Sprint(got, err)
	}))
}

// queryPreserved runs a query that returns one value in a copy of the member's only preserved data directory.
func (s *scenario) queryPreserved(m *cluster.Member, query string) string {
	s.Helper()
	dirs, err := filepath.Glob(filepath.Join(m.StateDir(), "preserved", "*-replaced"))
	if err != nil || len(dirs) != 1 {
		s.Fatalf("preserved data directories: %q (%v), want one", dirs, err)
	}
	const script = `cp -a "$1" "$1.copy" && cd "$1.copy" && rm -f standby.signal postmaster.pid &&
		echo "COPY ($3) TO '$PWD/result'" | "$2/postgres" --single -D . postgres`
	pgtest.Run(s.T, "/bin/sh", "-c", script, "sh", dirs[0], s.Options.PostgresBin, query)
	result, err := os.ReadFile(dirs[0] + ".copy/result")
	s.must(err)
	return strings.TrimSpace(string(result))
}

// cutAllPower cuts the power of all hosts.
func (s *scenario) cutAllPower() {
	s.Helper()
	s.must(s.PowerCut(s.ctx, s.Members...))
	s.MarkLogs()
}

func (s *scenario) powerOnMembers(members ...*cluster.Member) {
	s.Helper()
	for _, m := range members {
		s.must(m.PowerOn(s.ctx))
	}
}

// checkRowsEverywhere waits for a complete cluster, in which every member must have the rows of commitAfterMark.
func (s *scenario) checkRowsEverywhere(table string) *cluster.Member {
	s.Helper()
	_, err := s.WaitPrimary(s.ctx, electionTimeout)
	s.must(err)
	primary := s.waitStable()
	for _, m := range s.Members {
		s.waitRowCount(m, table, "100")
	}
	return primary
}

// waitRuleOn waits until one of the members reports a decision of this rule.
func (s *scenario) waitRuleOn(rule string, members ...*cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, electionTimeout, "rule "+rule, func(ctx context.Context) (bool, string) {
		var all string
		for _, m := range members {
			all += m.Why(ctx)
		}
		return strings.Contains(all, rule), all
	}))
}

func newScenarioWithDisks(t *testing.T) *scenario {
	t.Helper()
	return newScenario(t, cluster.Options{Network: cluster.Namespaces, Disks: []string{"a", "b", "c"}})
}

func TestLostWAL_OnPrimary(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	s.step("all hosts lose power", func(s *scenario) {
		primary := s.waitStable()
		spot := s.commitAfterMark(primary, "power")
		s.cutAllPower()
		s.flipWAL(primary, spot)
		s.powerOnMembers(s.Members...)
		s.checkRowsEverywhere("power")
	})
	s.step("one standby returns after the old key has expired", func(s *scenario) {
		primary := s.waitStable()
		standbys := s.Others(primary)
		spot := s.commitAfterMark(primary, "late")
		s.cutAllPower()
		s.flipWAL(primary, spot)
		s.powerOnMembers(primary, standbys[0])
		s.waitRuleOn("race.lost_wal", primary)
		s.waitOutput("WAL is damaged", "list")
		s.powerOnMembers(standbys[1])
		s.checkRowsEverywhere("late")
	})
	s.step("a backend crashes", func(s *scenario) {
		primary := s.waitStable()
		s.flipWAL(primary, s.commitAfterMark(primary, "backend"))
		s.must(primary.Kill9(s.ctx, cluster.Backend))
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
		s.must(err)
		s.checkRowsEverywhere("backend")
	})
}

// The only standby that has confirmed the commits loses them, so that the votes alone would discard them.
func TestLostWAL_OnConfirmingStandby(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.waitStable()
	standbys := s.Others(primary)
	spot := s.commitAfterMark(primary, "confirmed", standbys[1])
	s.cutAllPower()
	s.flipWAL(standbys[0], spot)
	s.powerOnMembers(standbys...)
	s.waitRuleOn("freeze.wait_last_leader", standbys...)
	s.powerOnMembers(primary)
	if got := s.checkRowsEverywhere("confirmed"); got != primary {
		t.Errorf("%s leads instead of %s", got.Name, primary.Name)
	}
}

// The primary is lost, and the only standby with its last commits returns from an older copy of its disk.
func TestLostWAL_VoterReturnsFromSnapshot(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.waitStable()
	reverted, lagging := s.Others(primary)[0], s.Others(primary)[1]
	s.sql(primary, "CREATE TABLE snapshot (i int)")
	s.must(lagging.Freeze(s.ctx, cluster.Server)) // its etcd keeps running, and has the published position
	s.must(reverted.SnapshotDisk())
	s.sql(primary, "INSERT INTO snapshot SELECT generate_series(1, 100)")
	end, err := pgstate.ParseLSN(s.sql(primary, "SELECT pg_current_wal_flush_lsn()"))
	s.must(err)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the confirmed position", func(ctx context.Context) (bool, string) {
		status, err := s.Get(ctx, "status")
		return dcs.DecodeStatus(dcs.KV{Value: []byte(status)}).Confirmed.LSN >= end, fmt.Sprint(status, err)
	}))
	s.cutAllPower()
	s.must(reverted.RevertDisk())
	s.powerOnMembers(reverted, lagging)
	s.waitRuleOn("race.not_eligible", reverted) // the leader key has expired
	s.waitOutput("reverted to an older snapshot", "list")
	s.powerOnMembers(primary)
	if got := s.checkRowsEverywhere("snapshot"); got != primary {
		t.Errorf("%s leads instead of %s", got.Name, primary.Name)
	}
}

// The standby loses commits that are newer than the published position, and the primary returns after the election.
func TestLostWAL_UnprovenElectionPreservesCommits(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.waitStable()
	standbys := s.Others(primary)
	spot := s.commitAfterMark(primary, "unproven", standbys[1])
	s.cutAllPower()
	s.flipWAL(standbys[0], spot)
	s.powerOnMembers(standbys...)
	successor, err := s.WaitPrimary(s.ctx, electionTimeout, primary)
	s.must(err)
	s.waitRowCount(successor, "unproven", "0")
	s.powerOnMembers(primary)
	s.waitStable()
	s.waitOutput("of timeline 1 to rejoin", "history")
	s.waitOutput("data loss: unknown", "history")
	if got := s.queryPreserved(primary, "SELECT count(*) FROM unproven"); got != "100" {
		t.Errorf("the preserved data directory has %s rows, want 100", got)
	}
}

// A standby that cannot reach its minimum recovery point reports no position, so the primary leads without it. That
// standby has no WAL that the primary lacks, and must not be kept for an operator.
func TestLostWAL_InconsistentStandbyRejoins(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.waitStable()
	standby := s.Others(primary)[0]
	spot := s.commitAfterMark(primary, "replayed")
	s.sql(standby, "CHECKPOINT")
	s.cutAllPower()
	s.flipWAL(standby, spot)
	s.powerOnMembers(s.Members...)
	s.checkRowsEverywhere("replayed")
}

// The only intact copy of the commits returns after the damaged primary has given up waiting for it.
func TestLostWAL_LateCopyIsKept(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	primary := s.waitStable()
	lagging, intact := s.Others(primary)[0], s.Others(primary)[1]
	spot := s.commitAfterMark(primary, "kept", lagging)
	s.cutAllPower()
	s.flipWAL(primary, spot)
	s.powerOnMembers(primary, lagging)
	_, err := s.WaitPrimary(s.ctx, electionTimeout)
	s.must(err)
	s.waitRowCount(primary, "kept", "0")
	id, err := os.ReadFile(filepath.Join(intact.DataDir(), "pgha.data_id"))
	s.must(err)
	s.powerOnMembers(intact)
	s.waitRuleOn("member.keep_lost_wal", intact)
	s.waitOutput("may contain acknowledged commits", "list")
	s.waitOutput("pghactl reinit "+intact.Name, "list")
	if now, err := os.ReadFile(filepath.Join(intact.DataDir(), "pgha.data_id")); string(now) != string(id) {
		t.Fatalf("the data of %s was replaced (%v)", intact.Name, err)
	}
	out, err := s.Pghactl("reinit", intact.Name, "--force")
	if err != nil {
		t.Fatal(out, err)
	}
	s.waitStable()
}

// The successor is lost before the lagging standby has caught up with it, and the former primary returns.
func TestSuccessorLost_CompleteCopyLeads(t *testing.T) {
	t.Parallel()
	newScenarioWithDisks(t).loseSuccessor(func(*cluster.Member) {})
}

// The lagging standby has already chosen the successor's timeline, which the next leader bypasses.
func TestSuccessorLost_StandbyLeavesAbandonedTimeline(t *testing.T) {
	t.Parallel()
	s := newScenarioWithDisks(t)
	var standby *cluster.Member
	s.loseSuccessor(func(lagging *cluster.Member) {
		standby = lagging
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the new history file", func(context.Context) (bool, string) {
			_, err := os.Stat(filepath.Join(lagging.DataDir(), "pg_wal", "00000002.history"))
			return err == nil, fmt.Sprint(err)
		}))
	})
	s.must(s.WaitLog(s.ctx, standby, shortTimeout, "may be waiting for timeline 2"))
}

// loseSuccessor cuts the power of the primary, and that of its successor after await has returned.
func (s *scenario) loseSuccessor(await func(lagging *cluster.Member)) {
	s.Helper()
	first := s.waitStable()
	successor, lagging := s.Others(first)[0], s.Others(first)[1]
	s.must(successor.Throttle(3_000_000)) // the lagging standby would need minutes to catch up with it
	s.sql(first, "CREATE TABLE successor (i int)")
	s.must(lagging.Freeze(s.ctx, cluster.Server))
	s.sql(first, "CREATE TABLE bulk AS SELECT generate_series(1, 1000000)") // more than the socket buffers hold
	s.sql(first, "INSERT INTO successor SELECT generate_series(1, 100)")
	s.must(s.PowerCut(s.ctx, first))
	s.must(lagging.Thaw(s.ctx))
	s.must(s.WaitLog(s.ctx, successor, electionTimeout, "leader key acquired"))
	await(lagging)
	s.must(s.PowerCut(s.ctx, successor))
	s.waitRowCount(lagging, "successor", "0")
	s.powerOnMembers(first)
	primary, err := s.WaitPrimary(s.ctx, electionTimeout)
	s.must(err)
	if got := s.sql(primary, "SELECT count(*) FROM successor"); primary != first || got != "100" {
		s.Errorf("%s leads with %s rows, want %s with 100", primary.Name, got, first.Name)
	}
}
