package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func (n *node) plantHistory(tl pgstate.Timeline, text string) {
	n.t.Helper()
	n.must(n.Data.WriteFile(n.historyPath(tl), []byte(text), 0o600))
}

func TestRepairWAL_MovesStrayHistories(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	for name, plant := range map[string]func(end pgstate.LSN){
		"forked before the checkpoint": func(pgstate.LSN) { b.plantHistory(2, "1\t0/100000\tx\n") },
		"forked at the end of the WAL": func(end pgstate.LSN) { b.plantHistory(2, fmt.Sprintf("1\t%s\tx\n", end)) },
		"invalid and not consecutive":  func(pgstate.LSN) { b.plantHistory(2, "text"); b.plantHistory(9, "") },
		"with a segment": func(pgstate.LSN) {
			b.plantHistory(2, "1\t0/100000\tx\n")
			b.must(b.Data.WriteFile(b.walFile(2, 0x100000), make([]byte, 1<<20), 0o600))
			for tl, want := range map[pgstate.Timeline]bool{1: false, 2: true} {
				if moved, err := b.Timelines.MoveRefusedTimeline(tl); moved != want || err != nil {
					t.Errorf("timeline %d moved: %t, %v", tl, moved, err)
				}
			}
		},
	} {
		end := b.waitStreaming(a).ReplayLSN
		b.pm.Stop()
		plant(end)
		b.must(b.Timelines.RepairWAL())
		b.wantHistories(name)
		b.follow(a)
	}

	end := b.waitStreaming(a).ReplayLSN
	primary := SourceInfo{Timeline: 4, History: pgstate.History{{Timeline: 1, Switch: end}, {Timeline: 3, Switch: end}}}
	b.plantHistory(2, reservedText)
	b.plantHistory(3, fmt.Sprintf("1\t%s\tx\n", end))
	b.plantHistory(4, "1\t0/100000\tx\n")
	if targeted, err := b.Timelines.MoveStrayHistories(1, end, primary); targeted || err != nil {
		t.Errorf("targeted: %v, %v", targeted, err)
	}
	b.wantHistories("running", "2 reserved", "3")
	for want, upstream := range map[pgstate.Timeline]SourceInfo{0: primary, 3: {Timeline: 4, History: primary.History[:1]}} {
		if got := b.WAL.AbandonedTimeline(1, upstream); got != want {
			t.Errorf("abandoned by %v: timeline %d, want %d", upstream.History, got, want)
		}
	}
	if targeted, err := b.Timelines.MoveStrayHistories(1, end, SourceInfo{Timeline: 1}); !targeted || err != nil {
		t.Errorf("targeted: %v, %v", targeted, err)
	}
	b.wantHistories("the primary is on timeline 1")

	b.plantHistory(2, "1\t0/100000\tx\n")
	b.must(b.Timelines.ReserveTimeline(t.Context(), 1, 2))
	b.promote()
	if o := b.observe(); o.Timeline != 2 {
		t.Errorf("promoted to timeline %d", o.Timeline)
	}
}

// A recovery to before the last switchover writes a history whose switch points decrease.
func TestDivergence_AfterRecoveryToBeforeLastSwitch(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t AS SELECT 1 AS i")
	b, c := newStandby(t, "b", a), newStandby(t, "c", a)
	b.waitStreaming(a)
	c.waitStreaming(a)
	c.pm.Stop()
	a.sql("SELECT pg_create_restore_point('good')")
	a.sql("INSERT INTO t VALUES (2)")
	b.waitStreaming(a)
	a.pm.Stop()
	b.promote()
	b.sql("INSERT INTO t VALUES (3)")
	b.pm.Stop()

	archive := filepath.Join(pgtest.Dir(t), "wal")
	pgtest.Run(t, "cp", "-r", b.Data.Path("pg_wal"), archive)
	c.must(os.Remove(c.Data.Path("standby.signal")))
	c.must(c.Data.WriteFile(c.Data.Path("recovery.signal"), nil, 0o600))
	c.must(c.Data.WriteFile(c.Data.Path(autoConf), []byte("restore_command = 'cp "+archive+"/%f %p'\nprimary_conninfo = ''\n"+
		"recovery_target_name = 'good'\nrecovery_target_action = 'promote'\n"), 0o600))
	c.launch()
	c.waitFor("the recovery has ended", func(o Observation) bool { return o.Role == pgstate.RolePrimary })
	c.configure(ConfigSpec{})
	if h, err := c.WAL.TimelineHistory(3); err != nil || len(h) != 2 || len(wal.Effective(h)) != 1 {
		t.Fatalf("the switch points do not decrease: %v, %v", h, err)
	}
	c.must(c.Checkpoint(t.Context()))

	wantVerdict(t, a.divergence(c), VerdictNeedsClone)
	d := b.divergence(c)
	if wantVerdict(t, d, VerdictNeedsRewind); d.LostTransactions != 2 {
		t.Errorf("%d lost transactions, want 2", d.LostTransactions)
	}
	_, err := b.Rewinder.Rewind(t.Context(), c.source(), RewindOptions{}, nil)
	b.must(err)
	b.must(b.Timelines.RepairWAL())
	b.follow(c)
	c.sql("INSERT INTO t VALUES (4)")
	for _, n := range []*node{b, newStandby(t, "d", c)} {
		n.waitStreaming(c)
		pgtest.Wait(t, n.opt.Name+" has the recovered rows", func() (bool, string) {
			rows := n.sql("SELECT string_agg(i::text, ' ' ORDER BY i) FROM t")
			return rows == "1 4", rows
		})
	}
}
