package repo

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// The catalogs in these tests count positions in segments and times in minutes.

func at(minute float64) time.Time {
	return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(minute * float64(time.Minute)))
}

func lsn(segment float64) pgstate.LSN { return pgstate.LSN(segment * defaultSegmentSize) }

type builder struct{ Catalog }

func newCatalog() *builder {
	return &builder{Catalog{Repo: "repo1", SystemID: 7, Major: 15, Histories: map[pgstate.Timeline]History{}}}
}

// wal adds the segments first to last, which are archived one per minute from the given one on.
func (b *builder) wal(tl pgstate.Timeline, first, last, minute int) *builder {
	for n := first; n <= last; n++ {
		b.Segments = append(b.Segments, Segment{tl, lsn(float64(n)), at(float64(minute + n - first))})
	}
	b.sort()
	return b
}

func (b *builder) backup(name string, tl pgstate.Timeline, start, stop, minute float64) *builder {
	b.Backups = append(b.Backups, backupapi.Backup{
		Name: name, Timeline: tl, StartLSN: lsn(start), StopLSN: lsn(stop), Start: at(minute - 1), Stop: at(minute),
		Type: backupapi.Full, SystemID: 7, Major: 15,
	})
	return b
}

func (b *builder) fork(tl, parent pgstate.Timeline, segment, minute float64) *builder {
	ancestors := append(pgstate.History{}, b.Histories[parent].Ancestors...)
	b.Histories[tl] = History{append(ancestors, pgstate.HistoryEntry{Timeline: parent, Switch: lsn(segment)}), at(minute)}
	return b
}

func simple() *builder {
	return newCatalog().wal(1, 1, 10, 1).backup("A", 1, 2.1, 2.5, 2).backup("B", 1, 6.1, 7.5, 7)
}

// failedOver has lost segments 11 and 12 with its first primary.
func failedOver() *builder { return simple().fork(2, 1, 13.5, 13).wal(2, 13, 15, 14) }

// restored went back to segment 4 in minute 11.
func restored() *builder { return simple().fork(2, 1, 4.5, 11).wal(2, 4, 8, 12) }

// intruded was taken over on timeline 2. In minute 14, a host of the lost cluster archived timeline 19.
func intruded() *builder {
	b := simple().fork(2, 1, 11, 11).wal(2, 11, 15, 12).backup("C", 2, 12.1, 12.5, 13).fork(19, 1, 11, 14).wal(19, 11, 12, 14)
	for i, id := range []string{"lost", "lost", "new"} {
		b.Backups[i].Annotations = map[string]string{OwnerAnnotation: id}
	}
	return b
}

func describe(w backupapi.Window) string {
	var parts []string
	for i, v := range w.Intervals {
		parts = append(parts, fmt.Sprintf("%s until %d", strings.Join(v.Backups, ""), v.ToLSN/defaultSegmentSize))
		if i < len(w.Gaps) {
			g := w.Gaps[i]
			parts = append(parts, fmt.Sprintf("%d missing from %s/%s open=%t", g.Missing, g.FirstMissing[7:8], g.FirstMissing[22:], g.Open))
		}
	}
	return strings.Join(parts, "; ")
}

func TestWindow(t *testing.T) {
	other := simple()
	other.Backups[1].SystemID = 8
	for _, tt := range []struct {
		name  string
		c     *builder
		want  string
		needs bool
	}{
		{"empty", newCatalog(), "", true},
		{"WAL without a backup", newCatalog().wal(1, 1, 3, 1), "", true},
		{"gapless", simple(), "AB until 11", false},
		{"backup without its last segment", newCatalog().wal(1, 1, 2, 1).backup("A", 1, 2.1, 3.5, 2), "", true},
		{"backup of another system", other, "A until 11", false},
		{"complete failover", failedOver().wal(1, 11, 12, 13), "AB until 16", false},
		{"failover that lost WAL", failedOver(), "AB until 11; 2 missing from 1/0B open=true", true},
		{"backup after the gap", failedOver().backup("C", 2, 14.1, 14.5, 15), "AB until 11; 2 missing from 1/0B open=false; C until 16", false},
		{"promotion that has archived only its history", simple().fork(2, 1, 11.5, 11), "AB until 11", false},
		{"first segment of the new timeline is missing", simple().wal(1, 11, 11, 11).fork(2, 1, 11.5, 11).wal(2, 12, 12, 12), "AB until 11; 1 missing from 2/0B open=true", true},
		{"skipped timeline", simple().fork(2, 1, 11.2, 11).fork(3, 1, 11.5, 11).wal(3, 11, 12, 12), "AB until 13", false},
		{"foreign timeline", intruded(), "ABC until 16", false},
		{"restore discards a backup", restored(), "A until 9", false},
		{"timeline that begins before its parent", restored().fork(3, 2, 3.5, 20).wal(3, 3, 5, 21), "A until 6", false},
	} {
		if w := tt.c.Window(0); describe(w) != tt.want || w.NeedsBackup() != tt.needs {
			t.Errorf("%s: got %q, NeedsBackup %t; want %q, %t", tt.name, describe(w), w.NeedsBackup(), tt.want, tt.needs)
		}
	}
	if got := describe(restored().Window(1)); got != "AB until 11" {
		t.Errorf("discarded timeline: got %q", got)
	}
}

func TestSelect(t *testing.T) {
	closed := failedOver().backup("C", 2, 14.1, 14.5, 15)
	// The repository was down during the failover in minute 11, and received everything in minute 30.
	late := simple().wal(1, 11, 11, 30).fork(2, 1, 12.5, 30).wal(2, 12, 14, 31)
	old := simple()
	old.Backups[0].Major = 14
	damaged := func(backups ...int) *builder {
		c := simple()
		for _, i := range backups {
			c.Backups[i].PageErrors = true
		}
		return c
	}
	// The first restore was undone in minute 20, to the end of timeline 1.
	undone := restored().fork(3, 1, 11, 20).wal(3, 11, 12, 21)
	for _, tt := range []struct {
		name   string
		c      *builder
		target Target
		want   string // backup and timeline, or part of the error
	}{
		{"latest", simple(), Target{}, "B on 1"},
		{"time", simple(), Target{Time: at(5)}, "A on 1"},
		{"time in the last second of a backup", simple(), Target{Time: at(7.001)}, "A on 1"},
		{"LSN within a backup", simple(), Target{LSN: lsn(7)}, "A on 1"},
		{"LSN", simple(), Target{LSN: lsn(8)}, "B on 1"},
		{"XID", simple(), Target{XID: "1000"}, "A on 1"},
		{"named backup", simple(), Target{Backup: "A"}, "A on 1"},
		{"future", simple(), Target{Time: at(101)}, "is in the future"},
		{"before the oldest backup", simple(), Target{Time: at(1)}, "before the end of backup A"},
		{"not archived", simple(), Target{Time: at(11)}, "after the end of the archived WAL"},
		{"unknown backup", simple(), Target{Backup: "X"}, `has no backup "X"`},
		{"backup after the target", simple(), Target{Time: at(5), Backup: "B"}, "backup B ended after the target"},
		{"other major version", old, Target{Backup: "A"}, "is from PostgreSQL 14"},
		{"unknown timeline", simple(), Target{Timeline: 4}, "has no timeline 4"},
		{"no backup", newCatalog(), Target{}, "no usable backup"},
		{"latest behind an open gap", failedOver(), Target{}, "00000001000000000000000B is missing"},
		{"before an open gap", failedOver(), Target{Time: at(9)}, "B on 2"},
		{"in a gap", closed, Target{Time: at(12)}, "00000001000000000000000B is missing"},
		{"after a gap", closed, Target{Time: at(15.5)}, "C on 2"},
		{"latest from a backup before a gap", closed, Target{Backup: "B"}, "is missing"},
		{"timeline that was archived late", late, Target{Time: at(20)}, "B on 2"},
		{"latest after a restore", restored(), Target{}, "A on 2"},
		{"time after a restore", restored(), Target{Time: at(13)}, "A on 2"},
		{"time in the discarded history", restored(), Target{Time: at(9)}, "B on 1"},
		{"backup of the discarded history", restored(), Target{Backup: "B"}, "B on 1"},
		{"backup of another history", restored(), Target{Backup: "B", Timeline: 2}, "not in the history of timeline 2"},
		{"before a restore that was undone", undone, Target{Time: at(9)}, "B on 3"},
		{"in a restore that was undone", undone, Target{Time: at(14)}, "A on 2"},
		{"newest backup is damaged", damaged(1), Target{}, "A on 1"},
		{"oldest backup is damaged", damaged(0), Target{XID: "1000"}, "B on 1"},
		{"all backups are damaged", damaged(0, 1), Target{}, "B on 1"},
		{"damaged backup by name", damaged(1), Target{Backup: "B"}, "B on 1"},
		{"only a damaged backup is early enough", damaged(0), Target{Time: at(5)}, "A on 1"},
		{"latest beside a foreign timeline", intruded(), Target{}, "C on 2"},
		{"time beside a foreign timeline", intruded(), Target{Time: at(14.5)}, "C on 2"},
		{"foreign timeline by number", intruded(), Target{Timeline: 19}, "B on 19"},
		{"between two restores", restored().fork(3, 1, 3.5, 20).wal(3, 3, 5, 21), Target{Time: at(14)}, "A on 2"},
	} {
		s, err := tt.c.Select(tt.target, at(100))
		got := fmt.Sprintf("%s on %d", s.Backup.Name, s.Timeline)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) || errors.Is(err, ErrNotArchived) != (tt.name == "not archived") {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
	if s, _ := simple().Select(Target{Time: at(4.5)}, at(100)); s.WALBytes != int64(lsn(7.5)-lsn(2.1)) || s.EndLSN != lsn(11) {
		t.Errorf("got %+v, want the WAL until the end of the next backup", s)
	}
}

func TestSelect_ReachesBothEndsOfTheWindow(t *testing.T) {
	c := simple()
	for _, end := range []time.Time{c.Window(0).Intervals[0].From, c.Window(0).Intervals[0].To} {
		if _, err := c.Select(Target{Time: end}, at(100)); err != nil {
			t.Errorf("%s: %v", end, err)
		}
	}
}

func TestSelect_ReportsForeignTimelines(t *testing.T) {
	// A test server has forked timeline 2, which only the running primary can tell from a failover.
	stray := simple().fork(2, 1, 9.5, 11).wal(2, 9, 9, 11).OwnedOn(1)
	for want, c := range map[string]Catalog{
		"timeline 19 to this repository; this restore follows timeline 2; 00000002000000000000000F": intruded().Catalog,
		"timeline 2 to this repository; this restore follows timeline 1; 00000001000000000000000A":  stray,
	} {
		s, err := c.Select(Target{}, at(100))
		if got := strings.Join(append(s.Warnings(), c.LastSegment()), "; "); err != nil || !strings.HasSuffix(got, want) {
			t.Errorf("got %q, error %v; want %q", got, err, want)
		}
	}
}

// Segments 8 to 12 were completed in the minutes 8 to 12, but the archiver stored segment 10 only in minute 30.
func TestWindow_EndsWithContentOfLaggingArchive(t *testing.T) {
	for name, tt := range map[string]struct {
		status  map[int]string
		minute  float64
		waiting int
	}{
		"no local server":     {nil, 30, 0},
		"lagging":             {map[int]string{9: "done", 10: "done", 11: "ready", 12: "ready"}, 10, 2},
		"segment is recycled": {map[int]string{11: "ready", 12: "ready"}, 11, 2},
		"caught up":           {map[int]string{10: "done"}, 10, 0},
	} {
		c, dir := newCatalog().wal(1, 1, 7, 1).wal(1, 8, 10, 28).backup("A", 1, 2.1, 2.5, 2), t.TempDir()
		for n, status := range tt.status {
			file := filepath.Join(dir, "pg_wal", "archive_status", c.fileName(1, lsn(float64(n)))+"."+status)
			if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600),
				os.Chtimes(file, time.Time{}, at(float64(n)))); err != nil {
				t.Fatal(err)
			}
		}
		c.addArchiveStatus(dir, time.Now())
		_, err := c.Select(Target{Time: at(tt.minute + 0.5)}, at(100))
		to := c.Window(0).Intervals[0].To
		if !to.Equal(at(tt.minute)) || c.Waiting != tt.waiting || !errors.Is(err, ErrNotArchived) {
			t.Errorf("%s: the window ends at %s with %d waiting segments, and a later target gives %v", name, to, c.Waiting, err)
		}
	}
}

// Segment 9 has overtaken segment 8.
func TestWindow_ParallelArchivingIsNoGap(t *testing.T) {
	for _, tt := range []struct {
		status string
		listed time.Duration // from now
		gap    bool
	}{{"ready", time.Hour, false}, {"done", -time.Minute, false}, {"done", time.Hour, true}} {
		c, dir := newCatalog().wal(1, 1, 7, 1).wal(1, 9, 9, 9).backup("A", 1, 2.1, 2.5, 2), t.TempDir()
		file := filepath.Join(dir, "pg_wal", "archive_status", c.fileName(1, lsn(8))+"."+tt.status)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)))
		c.addArchiveStatus(dir, time.Now().Add(tt.listed))
		if w := c.Window(0); w.NeedsBackup() != tt.gap || w.Intervals[0].ToLSN != lsn(8) {
			t.Errorf("%+v: got %+v", tt, w)
		}
	}
}

func TestSegmentSizeFor(t *testing.T) {
	for name, want := range map[string]uint64{
		"000000010000000100000030": 1 << 20, "000000010000000100000003": 16 << 20, "000000010000000100000000": 64 << 20,
	} {
		if got := segmentSizeFor(name, 1<<32+0x3000028); got != want {
			t.Errorf("%s: got %d, want %d", name, got, want)
		}
	}
}
