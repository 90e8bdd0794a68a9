package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// walFile returns the path of the segment of a timeline that contains an LSN.
func (n *node) walFile(tl pgstate.Timeline, at pgstate.LSN) string {
	n.t.Helper()
	c, err := n.Data.Control()
	if err != nil {
		n.t.Fatal(err)
	}
	return n.Data.Path("pg_wal", wal.FileName(tl, uint64(at), uint64(c.WALSegmentSize)))
}

// beginNextTimeline gives a stopped standby the files it would have if a primary on timeline 2 had failed after sending
// the given number of pages of the current segment.
func (n *node) beginNextTimeline(end, fork pgstate.LSN, pages int) (file string) {
	n.t.Helper()
	old, err := os.ReadFile(n.walFile(1, end))
	if err != nil {
		n.t.Fatal(err)
	}
	for i := pages * 8192; i < len(old); i++ {
		old[i] = 0
	}
	file = n.walFile(2, end)
	if err := n.Data.WriteFile(file, old, 0o600); err != nil {
		n.t.Fatal(err)
	}
	history := fmt.Sprintf("1\t%s\tno recovery target specified\n", fork)
	if err := n.Data.WriteFile(n.historyPath(2), []byte(history), 0o600); err != nil {
		n.t.Fatal(err)
	}
	return file
}

func TestRepairWAL_MovesTornSegment(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) i")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	const size = 1 << 20 // of a segment
	rows, end := 1000, pgstate.LSN(0)
	for uint64(end)%size < 8*8192 || uint64(end)%size > size-8*8192 { // well inside a segment
		a.sql("INSERT INTO t SELECT generate_series(1, 500)")
		rows, end = rows+500, a.observe().FlushLSN
	}
	b.waitFor("has everything", func(o Observation) bool { return o.ReplayLSN >= end })
	a.pm.Stop()
	b.pm.Stop()
	fork := pgstate.LSN((uint64(end)/size+1)*size - 64) // beyond the end, in the same segment
	whole := uint64(end)%size/8192 + 1

	// A segment that is as long as the old one, or extends past the fork, is not torn.
	for _, tc := range []struct {
		name  string
		fork  pgstate.LSN
		pages int
	}{
		{"all WAL", fork, int(whole)},
		{"the fork comes earlier", pgstate.LSN(uint64(end)/size*size) + 8192, 2},
	} {
		file := b.beginNextTimeline(end, tc.fork, tc.pages)
		if err := b.Timelines.RepairWAL(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(file); err != nil {
			t.Errorf("%s: %v", tc.name, err)
		}
	}

	// A history file without any WAL of its timeline would prevent this member from ever being promoted.
	if err := os.Remove(b.beginNextTimeline(end, fork, 2)); err != nil {
		t.Fatal(err)
	}
	if err := b.Timelines.RepairWAL(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(b.historyPath(2)); !os.IsNotExist(err) {
		t.Errorf("the history file of an unreachable timeline was not moved: %v", err)
	}

	// A placeholder below it must be removed as well, or the server would target it.
	for tl, text := range map[pgstate.Timeline]string{
		2: reservedText, 3: fmt.Sprintf("1\t%s\tno recovery target specified\n", fork),
	} {
		if err := b.Data.WriteFile(b.historyPath(tl), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Timelines.RepairWAL(); err != nil {
		t.Fatal(err)
	}
	b.wantHistories("placeholder below an unreachable timeline")

	file := b.beginNextTimeline(end, fork, 2)
	if err := b.Timelines.RepairWAL(); err != nil {
		t.Fatal(err)
	}
	moved := filepath.Join(b.opt.StateDir, "torn_wal", filepath.Base(file))
	if _, err := os.Stat(moved); err != nil {
		t.Fatalf("the torn segment was not kept: %v", err)
	}
	for _, left := range []string{file, b.historyPath(2)} {
		if _, err := os.Stat(left); !os.IsNotExist(err) {
			t.Fatalf("%s is still there: %v", left, err)
		}
	}
	b.standby(ConfigSpec{})
	b.launch()
	pgtest.Wait(t, "b has replayed all its WAL", func() (bool, string) {
		o := b.observe()
		return o.ReplayLSN >= end, fmt.Sprintf("%s of %s", o.ReplayLSN, end)
	})
	// It can also be promoted, skipping the timeline that was started.
	if err := b.Timelines.ReserveTimeline(t.Context(), 1, 3); err != nil {
		t.Fatal(err)
	}
	b.promote()
	if got := b.sql("SELECT count(*) FROM t"); got != strconv.Itoa(rows) {
		t.Errorf("%s rows, want %d", got, rows)
	}
	if o := b.observe(); o.Timeline != 3 {
		t.Errorf("promoted to timeline %d", o.Timeline)
	}
}
