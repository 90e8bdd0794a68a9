package postgres

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func TestSharedDefault_MaxLocksFollowsVersionAndData(t *testing.T) {
	for _, c := range []struct {
		major, recorded int
		want            string
	}{{18, 64, "64"}, {18, 128, "64"}, {19, 128, "128"}, {19, 500, "128"}, {19, 64, "64"}} {
		control := func() (wal.ControlData, error) { return wal.ControlData{MaxLocksPerXact: c.recorded}, nil }
		if got := sharedDefault(pgoptions.Shared{Name: pgoptions.MaxLocks, Default: "64"}, c.major, control); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestCheckpointStatement_FlushesUnloggedFromVersion19(t *testing.T) {
	for major, want := range map[int]string{0: "CHECKPOINT", 18: "CHECKPOINT", 19: "CHECKPOINT (FLUSH_UNLOGGED)"} {
		if got := checkpointStatement(major); got != want {
			t.Errorf("version %d: got %q, want %q", major, got, want)
		}
	}
}

// A value can become valid while the agent runs, by an upgrade of PostgreSQL or, as here, by the installation of a locale.
func TestWriteConfig_RetriesRefusedParameterOnlyBeforeStart(t *testing.T) {
	locales := pgtest.Dir(t)
	t.Setenv("LOCPATH", locales)
	n := newNode(t, "n")
	n.initDB()
	p := n.parameters()
	p["lc_time"] = "xx_XX.UTF-8"
	dropped := func(when string, want bool) {
		t.Helper()
		if ch := n.configure(ConfigSpec{Parameters: p}); (ch.Dropped["lc_time"] != "") != want {
			t.Fatalf("%s: dropped %q", when, ch.Dropped)
		}
	}
	dropped("without the locale", true)
	n.launch()
	n.must(os.Symlink("/usr/lib/locale/C.utf8", filepath.Join(locales, p["lc_time"])))
	dropped("while the server runs", true)
	n.pm.Stop()
	dropped("before the next start", false)
}

// The wait event of a replay that needs a pinned page depends on the version.
func TestUnblockReplay_EndsSessionThatPinsPage(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE pinned WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 100) AS id")
	a.sql("DELETE FROM pinned WHERE id > 50")
	a.sql("SELECT pg_current_xact_id()")
	b, src := newNode(t, "b"), a.source()
	b.must(b.Cloner.BaseBackup(t.Context(), src, BackupOptions{}, nil))
	p := b.parameters()
	p["max_standby_streaming_delay"] = "-1"
	b.standby(ConfigSpec{Upstream: &src, Parameters: p})
	b.launch()
	b.waitStreaming(a)
	reader, err := pgx.Connect(t.Context(), b.dsn())
	b.must(err)
	defer closeConn(reader)
	_, err = reader.Exec(t.Context(), "BEGIN; DECLARE c CURSOR FOR SELECT * FROM pinned; FETCH c")
	b.must(err)
	a.sql("VACUUM pinned")
	a.sql("CREATE TABLE later ()")
	pgtest.Wait(t, "replay waits for the page", func() (bool, string) {
		wait := b.sql("SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'")
		return strings.HasPrefix(wait, "Buffer"), wait
	})
	pgtest.Wait(t, "replay continues", func() (bool, string) {
		b.Freezer.UnblockReplay(t.Context())
		return b.sql("SELECT count(*) FROM pg_class WHERE relname = 'later'") == "1", "the last table is missing"
	})
}

// From version 19, a promotion waits for every process, and one that waits for its client does not respond.
func TestUnblockReplay_PromotionDoesNotWaitForStalledClients(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	reader, err := pgx.Connect(t.Context(), b.dsn())
	b.must(err)
	defer reader.PgConn().Conn().Close()
	reader.PgConn().Exec(t.Context(), "SELECT repeat('x', 32 << 20)") // a session does respond between two rows
	pgtest.Wait(t, "the session waits for its client", func() (bool, string) {
		n := b.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'")
		return n == "1", n
	})
	socket, err := net.Dial("tcp", net.JoinHostPort(b.source().Host, b.source().Port))
	b.must(err)
	defer socket.Close()
	login := pgproto3.NewFrontend(socket, socket)
	login.Send(&pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "postgres"},
	})
	b.must(login.Flush())
	_, err = login.Receive() // the request for a password
	b.must(err)

	b.sql("SELECT pg_promote(false)")
	b.waitFor("primary", func(o Observation) bool {
		if o.StartupWait == "ProcSignalBarrier" {
			b.Freezer.UnblockReplay(t.Context())
		}
		return o.Role == pgstate.RolePrimary
	})
}

// The real pg_controldata reads the file in these tests. Its wrapper counts the runs, and points it at a copy when the
// original is made unreadable for pgha.
func TestControl_FallsBackToPgControldata(t *testing.T) {
	t.Parallel()
	n, dir := newNode(t, "n"), pgtest.Dir(t)
	n.initDB()
	want, err := n.Data.Control()
	n.must(err)
	file, copied := n.Data.Path("global", "pg_control"), filepath.Join(dir, "global", "pg_control")
	pgtest.Run(t, "mkdir", filepath.Dir(copied))
	pgtest.Run(t, "cp", file, copied)
	change := func(path string, offset int) {
		b, err := os.ReadFile(path)
		n.must(err)
		b[offset]++
		n.must(os.WriteFile(path, b, 0o600))
	}
	const versionOffset, checkpointOffset = 9, 32
	change(file, versionOffset)
	wantUnknown := func(when, text string) {
		t.Helper()
		if c, err := n.Data.Control(); !errors.Is(err, wal.ErrControl) || !strings.Contains(err.Error(), text) {
			t.Errorf("%s: got %+v, %v; want an error with %q", when, c, err, text)
		}
	}
	wantUnknown("with a file that pg_controldata does not know either", "pg_controldata reports a problem")

	program, runs := filepath.Join(dir, "pg_controldata"), filepath.Join(dir, "runs")
	o := n.Options()
	o.BinNames = map[string]string{"pg_controldata": program}
	n.Reconfigure(o)
	wantUnknown("without the program", "no such file")
	n.must(pgtest.WriteProgram(program, fmt.Appendf(nil,
		"#!/bin/sh\ntest $1 = --version || { echo >>%s; set -- %s; }\nexec %s/pg_controldata $1\n", runs, dir, o.BinDir)))
	for range 3 {
		if got, err := n.Data.Control(); err != nil || got != want {
			t.Fatalf("got %+v, %v\nwant %+v", got, err, want)
		}
	}
	if b, _ := os.ReadFile(runs); len(b) != 1 {
		t.Errorf("pg_controldata ran %d times for an unchanged file", len(b))
	}

	change(file, checkpointOffset)
	change(copied, checkpointOffset)
	wantUnknown("with a corrupt file", "checksum")
	n.claimMajor(99)
	wantUnknown("with the program of another version", "the data requires 99")
}

// claimMajor changes only the version that pgha sees. The server must be stopped.
func (n *node) claimMajor(major int) {
	n.t.Helper()
	n.must(os.WriteFile(n.Data.Path("PG_VERSION"), []byte(strconv.Itoa(major)+"\n"), 0o600))
}

func TestNewerVersion_PrivateFormatsProveNothing(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	b.pm.Stop()
	b.claimMajor(newestVerifiedMajor + 1)

	feed := []pgstate.WantedSlot{{Name: "feed", Database: "postgres", Plugin: "test_decoding"}}
	_, err := b.copySlots(a.source(), feed...)
	if err == nil || !strings.Contains(err.Error(), "sync_replication_slots") {
		t.Errorf("copying a slot: %v", err)
	}

	if _, err := b.Rewinder.localPosition(t.Context()); err != nil {
		t.Errorf("with readable WAL: %v", err)
	}
	segments, err := filepath.Glob(b.Data.Path("pg_wal", "0*"))
	b.must(err)
	for _, path := range segments {
		b.must(os.WriteFile(path, []byte(strings.Repeat("\xff", 16<<20)), 0o600))
	}
	if p, err := b.Rewinder.localPosition(t.Context()); err == nil {
		t.Errorf("unreadable WAL ends at %s", p.LSN)
	}

	bad := newNode(t, "b", func(o *Options) { *o = b.Options(); o.Rewind.Password = "wrong" })
	_, err = bad.Rewinder.Rewind(t.Context(), a.source(), RewindOptions{}, nil)
	if state, _ := bad.Data.State(); err == nil || state != datadir.Partial {
		t.Errorf("the data directory is %s after a rewind that failed with %v", state, err)
	}
}
