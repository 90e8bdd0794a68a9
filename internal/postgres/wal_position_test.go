package postgres

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func TestWALEnd_MatchesEndOfCrashRecovery(t *testing.T) {
	t.Parallel()
	pg := pgtest.Start(t, "autovacuum=off", "checkpoint_timeout=1d")
	s := filesOf(t, pg.DataDir)
	read := func(what string) pgstate.LSN {
		t.Helper()
		lsn, err := pgstate.ParseLSN(pg.SQL(t, "SELECT "+what))
		if err != nil {
			t.Fatal(err)
		}
		return lsn
	}
	pg.SQL(t, "CREATE TABLE t AS SELECT i, repeat('z', 300) AS v FROM generate_series(1, 3000) i")
	known := read("pg_current_wal_flush_lsn()")
	pg.SQL(t, "INSERT INTO t SELECT i, repeat(md5('q'), 5000) FROM generate_series(1, 200) i")
	pg.Crash()
	c, err := s.Data.Control()
	if err != nil {
		t.Fatal(err)
	}
	var ends []pgstate.LSN
	for _, from := range []pgstate.LSN{0, known, 1, known + 1<<30} { // the last hint is invalid for this data directory
		end, err := s.WAL.WALEnd(t.Context(), from)
		if err != nil {
			t.Fatal(err)
		}
		ends = append(ends, end)
	}
	if again, err := s.WAL.WALEnd(t.Context(), ends[0]); err != nil || again != ends[0] {
		t.Errorf("starting from the end, the WAL ends at %s (%v)", again, err)
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if end, err := s.WAL.WALEnd(gone, 0); !errors.Is(err, context.Canceled) {
		t.Errorf("with a canceled context: %s, %v", end, err)
	}
	pg.Restart(t)
	// The next record begins there, or after the header of the next page.
	next := read("redo_lsn FROM pg_control_checkpoint()")
	for _, end := range ends {
		if end <= known || end > next || next > end+wal.LongHeaderSize {
			t.Errorf("the WAL ends at %s, but recovery ended at %s (checkpoint in pg_control: %s)", end, next, c.Checkpoint)
		}
	}
}

// A server that rejects all logins is still running and has a WAL position.
func TestObserveOrRead_UsesFilesWhenLoginFails(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	a.sql("CREATE TABLE written AS SELECT generate_series(1, 10000)")
	end, err := pgstate.ParseLSN(a.sql("SELECT pg_current_wal_flush_lsn()"))
	if err != nil {
		t.Fatal(err)
	}
	b.waitFor("all WAL", func(o Observation) bool { return o.ReplayLSN >= end })
	a.sql("ALTER ROLE postgres NOLOGIN")
	for _, n := range []*node{a, b} {
		want := map[*node]pgstate.Role{a: pgstate.RolePrimary, b: pgstate.RoleStandby}[n]
		pgtest.Wait(t, n.opt.Name+" refuses", func() (bool, string) {
			n.Status.obs.drop()
			o, err := n.Status.Observe(t.Context())
			why, refused := Refusal(err)
			return refused && strings.Contains(why, "not permitted to log in"), why + o.Role.String()
		})
		// The second call continues from the end of the WAL that the first one found.
		for range 2 {
			o, err := n.Status.ObserveOrRead(t.Context())
			if err != nil || o.Role != want || o.Timeline != 1 || max(o.FlushLSN, o.ReplayLSN) < end || o.SystemID == 0 {
				t.Errorf("%s: %+v, %v; want %s at %s or later", n.opt.Name, o, err, want, end)
			}
		}
	}
	if d, err := b.Rewinder.CanFollow(t.Context(), a.source()); err != nil || d.Verdict != VerdictStreamable {
		t.Errorf("%+v, %v", d, err)
	}
}
