package wal

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestDiscardIncomplete_KeepsCompleteRecords(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	pg := pgtest.Start(t, "autovacuum=off", "wal_keep_size=128MB")
	pg.SQL(t, "CREATE TABLE t AS SELECT generate_series(1, 1000)")
	end, err := pgstate.ParseLSN(pg.SQL(t, "SELECT pg_logical_emit_message(true, 'x', repeat('x', 16 << 20))"))
	must(err)
	pg.Crash()
	c, err := ReadControl(pg.DataDir)
	must(err)
	dir := filepath.Join(pg.DataDir, "pg_wal")
	r, err := NewReader(dir, c, c.Timeline, nil)
	must(err)
	var start pgstate.LSN
	for at := c.Checkpoint; at < end; {
		rec, err := r.Record(at)
		must(err)
		start, at = at, rec.End
	}
	boundary := (end - 1) / pgstate.LSN(r.segSize) * pgstate.LSN(r.segSize)
	proceed := func(string) error { return nil }

	must(r.DiscardIncomplete(start, proceed))
	if _, err := r.Record(start); err != nil {
		t.Fatalf("a complete record was discarded: %v", err)
	}
	if got := r.CompleteEnd(boundary, c.Checkpoint); got != boundary {
		t.Errorf("within a complete record: the WAL ends at %s, want %s", got, boundary)
	}

	if r.Exhausted(start, boundary) {
		t.Error("the WAL is exhausted before a complete record")
	}

	must(os.Remove(filepath.Join(dir, r.Files(uint64(boundary))[0])))
	if !r.Exhausted(start, boundary) {
		t.Error("the WAL is not exhausted at its incomplete record")
	}
	if r.Exhausted(c.Checkpoint, boundary) || r.Exhausted(start, boundary+pgstate.LSN(r.segSize)) {
		t.Error("the WAL is exhausted although a record or a segment follows")
	}
	if r.Exhausted(start+8, (start/pgstate.LSN(r.segSize)+1)*pgstate.LSN(r.segSize)) {
		t.Error("an invalid record in the last segment was taken for the end of the WAL")
	}
	if r.InvalidFile(start+8) == nil || r.InvalidFile(start) != nil || r.InvalidFile(c.Checkpoint) != nil {
		t.Error("an invalid record was not distinguished from an incomplete or a valid one")
	}
	unreadable := filepath.Join(dir, r.Files(uint64(boundary))[0])
	must(os.Mkdir(unreadable, 0o700))
	if r.Exhausted(start, boundary) {
		t.Error("a read error was taken for the end of the WAL")
	}
	must(os.Remove(unreadable))
	for _, replayed := range []pgstate.LSN{c.Checkpoint, start} {
		if got := r.CompleteEnd(boundary, replayed); got != start {
			t.Errorf("replayed up to %s: the WAL ends at %s, want %s", replayed, got, start)
		}
	}
	if beyond := boundary + pgstate.LSN(r.block); r.CompleteEnd(beyond, start) != beyond {
		t.Error("received WAL that cannot be read was taken for an incomplete record")
	}
	if !r.IncompleteAcrossSegments(start) {
		t.Fatal("the incomplete record was not detected")
	}
	must(r.DiscardIncomplete(start, proceed))
	if scan, err := r.Scan(c.Checkpoint, 0, 1<<40); err != nil || scan.End != start || r.IncompleteAcrossSegments(start) {
		t.Errorf("scan %+v, %v; want no record after %s", scan, err, start)
	}
}

func TestExhausted_AtFinalShutdownCheckpoint(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	pg := pgtest.Start(t, "archive_mode=on", "archive_command=true")
	pg.SQL(t, "CREATE TABLE t ()")
	pg.Stop()
	c, err := ReadControl(pg.DataDir)
	must(err)
	dir, size := filepath.Join(pg.DataDir, "pg_wal"), pgstate.LSN(c.WALSegmentSize)
	last, err := ShutdownCheckpointEnd(dir, c)
	must(err)
	end := (last/size + 1) * size
	exhausted := func(at, end pgstate.LSN, history ...pgstate.HistoryEntry) bool {
		r, err := NewReader(dir, c, c.Timeline+pgstate.Timeline(len(history)), history)
		must(err)
		return r.Exhausted(at, end)
	}
	if !exhausted(last, end) {
		t.Error("the WAL is not exhausted after the shutdown checkpoint")
	}
	if exhausted(end-size, end) || exhausted(last, end+size) {
		t.Error("the WAL is exhausted although a record or a segment follows")
	}
	if exhausted(last, end, pgstate.HistoryEntry{Timeline: c.Timeline, Switch: last}) {
		t.Error("the WAL is exhausted although the segment of the next timeline is missing")
	}

	pg.Restart(t)
	pg.SQL(t, "DROP TABLE t")
	pg.Crash()
	name, _ := c.CheckpointSegment()
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	must(err)
	defer f.Close()
	_, err = f.WriteAt(make([]byte, recordHeaderSize), int64(last%size))
	must(err)
	if exhausted(last, end) {
		t.Error("a damaged record after a restart was taken for the end of the WAL")
	}
}
