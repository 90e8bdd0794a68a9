package postgres

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestWaitWatch_CountsOnlyWaitsEndedWithoutProgress(t *testing.T) {
	begun := time.Unix(1000, 0)
	session := func(pid int, statement int64) observedWait {
		return observedWait{PID: pid, Backend: begun, Query: begun.Add(time.Duration(statement))}
	}
	x, y := session(7, 1), session(8, 1)
	type sample struct {
		setting  string
		flushed  [2]pgstate.LSN // of b and c
		crashed  bool           // the server has a new incarnation
		waits    []observedWait
		noSender bool
	}
	const any1, both, first = "ANY 1 (b,c)", "2 (b,c)", "1 (b,c)"
	at := [2]pgstate.LSN{100, 50}
	for _, tc := range []struct {
		name    string
		samples []sample
		ended   []observedWait // in the last observation
	}{
		{"still waiting", []sample{
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
		}, nil},
		{"seen twice, then ended", []sample{{any1, at, false, []observedWait{x, y}, false}, {
			any1, at, false, []observedWait{x, y}, false,
		}, {any1, at, false, []observedWait{y}, false}}, []observedWait{x}},
		{"seen once, then ended", []sample{{any1, at, false, []observedWait{x}, false}, {any1, at, false, nil, false}}, nil},
		{"the same session waits again", []sample{{any1, at, false, []observedWait{x}, false}, {
			any1, at, false, []observedWait{x}, false,
		}, {any1, at, false, []observedWait{session(7, 2)}, false}}, []observedWait{x}},
		{"confirmed meanwhile", []sample{
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
			{any1, [2]pgstate.LSN{101, 50}, false, nil, false},
		}, nil},
		{"one of the two that are needed moved", []sample{{both, at, false, []observedWait{x}, false}, {
			both, at, false, []observedWait{x}, false,
		}, {both, [2]pgstate.LSN{101, 50}, false, nil, false}}, []observedWait{x}},
		{"the other one moved", []sample{
			{both, at, false, []observedWait{x}, false},
			{both, at, false, []observedWait{x}, false},
			{both, [2]pgstate.LSN{100, 51}, false, nil, false},
		}, nil},
		{"priority-based selection is undetermined", []sample{
			{first, at, false, []observedWait{x}, false},
			{first, at, false, []observedWait{x}, false},
			{first, at, false, nil, false},
		}, nil},
		{"setting changed", []sample{
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
			{both, [2]pgstate.LSN{100, 100}, false, nil, false},
		}, nil},
		{"no setting", []sample{
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
			{"", at, false, nil, false},
		}, nil},
		{"the server crashed", []sample{
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
			{any1, at, true, nil, false},
		}, nil},
		{"a standby left", []sample{
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, []observedWait{x}, false},
			{any1, at, false, nil, true},
		}, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var w waitWatch
			var got []observedWait
			for _, l := range tc.samples {
				o := Observation{Role: pgstate.RolePrimary, SyncNames: l.setting, StartTime: begun, CheckpointerPID: 1}
				o.FlushLSN = 1000
				if l.crashed {
					o.CheckpointerPID = 2
				}
				if !l.noSender {
					o.Replication = []WalSender{
						{ApplicationName: "b", FlushLSN: l.flushed[0]}, {ApplicationName: "C", FlushLSN: l.flushed[1]},
					}
				}
				got = w.observe(o, l.waits)
			}
			if !slices.Equal(got, tc.ended) {
				t.Errorf("ended: %v, want %v", got, tc.ended)
			}
		})
	}
}

// writer is a session whose commit is waiting.
type writer struct {
	conn *pgx.Conn
	done chan error
}

func (n *node) write() *writer {
	n.t.Helper()
	conn, err := pgx.Connect(n.t.Context(), n.dsn())
	if err != nil {
		n.t.Fatal(err)
	}
	w := &writer{conn: conn, done: make(chan error, 1)}
	n.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	go func() {
		_, err := conn.Exec(context.WithoutCancel(n.t.Context()), "INSERT INTO waited VALUES (1)")
		w.done <- err
	}()
	pid := strconv.Itoa(int(conn.PgConn().PID()))
	pgtest.Wait(n.t, "the commit waits", func() (bool, string) {
		got := n.sql("SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE pid = " + pid)
		return got == "SyncRep", got
	})
	return w
}

func (w *writer) pid() string { return strconv.Itoa(int(w.conn.PgConn().PID())) }

func TestCommitWaits_CountsCancelledWaits(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	n.sql("CREATE TABLE waited (i int)")
	names := func(value string) {
		n.sql("ALTER SYSTEM SET synchronous_standby_names = '" + value + "'")
		n.pm.Reload()
		pgtest.Wait(t, "the setting is loaded", func() (bool, string) {
			got := n.sql("SHOW synchronous_standby_names")
			return got == value, got
		})
	}
	var last CommitWaits
	counted := func(want int) {
		t.Helper()
		n.observe() // opens the connection
		var err error
		if last, err = n.Status.CommitWaits(t.Context()); err != nil || last.Cancelled != want {
			t.Errorf("got %+v, %v, want %d cancelled waits", last, err, want)
		}
	}
	state := func(blocked, exposed bool) {
		t.Helper()
		if last.Blocked != blocked || last.Exposed != exposed {
			t.Errorf("got %+v, want blocked %v and exposed %v", last, blocked, exposed)
		}
	}
	names("ANY 1 (absent)")
	cancelled, killed, patient := n.write(), n.write(), n.write()
	counted(0)
	state(false, false)
	counted(0)
	state(true, false)
	n.sql("SELECT pg_cancel_backend(" + cancelled.pid() + ")")
	if err := <-cancelled.done; err != nil {
		t.Fatalf("PostgreSQL did not acknowledge the commit: %v", err)
	}
	counted(1)
	counted(0)
	state(true, true)
	n.sql("SELECT pg_terminate_backend(" + killed.pid() + ")")
	if err := <-killed.done; err == nil {
		t.Fatal("a terminated session acknowledged its commit")
	}
	pgtest.Wait(t, "the session has exited", func() (bool, string) {
		got := n.sql("SELECT count(*) FROM pg_stat_activity WHERE pid = " + killed.pid())
		return got == "0", got
	})
	counted(0)
	names("")
	if err := <-patient.done; err != nil {
		t.Fatal(err)
	}
	counted(0)
	state(false, true)

	standby := newStandby(t, "s", n)
	pgtest.Wait(t, "the standby has the canceled commit", func() (bool, string) {
		counted(0)
		return !last.Exposed, ""
	})
	names("ANY 1 (s)")
	resume := standby.stopProcess("backend_type = 'walreceiver'")
	confirmed := n.write()
	counted(0)
	counted(0)
	state(true, false)
	resume()
	if err := <-confirmed.done; err != nil {
		t.Fatal(err)
	}
	counted(0)
	state(false, false)
	counted(0)
}

func TestObserve_CountsLoweredSynchronousCommit(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	steps := []struct {
		sql  string
		want int
	}{
		{"ALTER ROLE ALL SET synchronous_commit = 'remote_apply'", 0},
		{"ALTER DATABASE postgres SET synchronous_commit = off", 1},
		{"CREATE ROLE hasty", 1},
		{"ALTER ROLE hasty SET synchronous_commit = 'local'", 2},
		{"ALTER ROLE hasty SET synchronous_commit = 'on'", 1},
	}
	for i, st := range steps {
		n.sql("SET synchronous_commit = off; " + st.sql)
		if o := n.observe(); o.Lowered != 0 {
			t.Errorf("Lowered = %d without synchronous standbys", o.Lowered)
		}
		n.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (absent)'")
		n.pm.Reload()
		pgtest.Wait(t, fmt.Sprint("step ", i), func() (bool, string) {
			n.Status.readUserSettings(t.Context())
			o := n.observe()
			// The observing session keeps the database's value from when it connected.
			return o.SyncNames != "" && o.Lowered == st.want, fmt.Sprintf("%q %d", o.SyncNames, o.Lowered)
		})
		n.sql("ALTER SYSTEM RESET synchronous_standby_names")
		n.pm.Reload()
		pgtest.Wait(t, "the setting is empty",
			func() (bool, string) { o := n.observe(); return o.SyncNames == "", o.SyncNames })
	}
}
