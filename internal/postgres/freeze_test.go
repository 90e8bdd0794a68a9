package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

var againstA = FreezeRecord{Epoch: 3, LeaderRevision: 77, Leader: "a", Since: 5 * time.Second, Abandoned: 1}

func (n *node) freeze(limit time.Duration) (Frozen, error) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), limit)
	defer cancel()
	return n.Freezer.Freeze(ctx, againstA, n.reload)
}

func (n *node) mustFreeze() Frozen {
	n.t.Helper()
	var f Frozen
	pgtest.Wait(n.t, "the standby is frozen", func() (bool, string) {
		var err error
		f, err = n.freeze(longWait)
		return err == nil, fmt.Sprint(err)
	})
	if o := n.observe(); o.WalReceiver != nil || o.PrimaryConnInfo != "" || o.RestoreCommand != "" {
		n.t.Fatalf("not frozen: %+v", o)
	}
	return f
}

// thaw removes the freeze record and points the standby at a source again.
func (n *node) thaw(from *node) {
	n.t.Helper()
	if err := n.Freezer.RemoveFreezeRecord(); err != nil {
		n.t.Fatal(err)
	}
	src := from.source()
	n.configure(ConfigSpec{Standby: true, Upstream: &src})
	n.pm.Reload()
	n.waitStreaming(from)
}

// wantUnproven expects Freeze to fail with ErrNotProven for the given reason.
func (n *node) wantUnproven(reason string) {
	n.t.Helper()
	pgtest.Wait(n.t, "Freeze is unconfirmed: "+reason, func() (bool, string) {
		f, err := n.freeze(shortWait)
		if !errors.Is(err, ErrNotProven) {
			n.t.Fatalf("%+v, %v; want ErrNotProven: %s", f, err, reason)
		}
		return strings.Contains(err.Error(), reason), err.Error()
	})
	if rec, err := n.Freezer.FreezeRecord(); rec == nil || err != nil {
		n.t.Fatalf("the record: %+v, %v", rec, err)
	}
}

func TestFreeze_SurvivesCrashAndReconfiguration(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t (i int)")
	if _, err := a.freeze(longWait); !errors.Is(err, ErrCannotFreeze) {
		t.Fatalf("a primary: %v", err)
	}
	if rec, err := a.Freezer.FreezeRecord(); rec != nil || err != nil {
		t.Fatalf("a primary left a record: %+v, %v", rec, err)
	}
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	a.waitSync(anyOf(1, "b"))
	a.sql("INSERT INTO t VALUES (1)") // acknowledged by b
	acked := a.observe().FlushLSN

	f := b.mustFreeze()
	if f.LSN < acked || f.Timeline != 1 {
		t.Errorf("vote %s on timeline %d, acknowledged %s", f.LSN, f.Timeline, acked)
	}
	if rec, err := b.Freezer.FreezeRecord(); err != nil || *rec != againstA {
		t.Errorf("the record: %+v, %v", rec, err)
	}
	if a.commits(shortWait) {
		t.Error("a commit was acknowledged by a frozen standby")
	}
	b.gateWhileFrozen(a)

	// After a crash the server reports no received LSN, but it stays frozen.
	b.pm.Crash()
	if _, err := b.freeze(shortWait); !errors.Is(err, ErrNotProven) {
		t.Errorf("a server that is down: %v", err)
	}
	if o := b.launch(); o.WalReceiver != nil || o.ReceiveLSN != 0 {
		t.Errorf("after the restart: %+v", o)
	}
	if again := b.mustFreeze(); again.LSN != f.LSN || again.Timeline != f.Timeline {
		t.Errorf("vote %s after a restart, before %s", again.LSN, f.LSN)
	}
	b.thaw(a)
	if !a.commits(longWait) {
		t.Error("no commit after the thaw")
	}
}

// If the archive failed along with the leader, the startup process blocks in restore_command and does not reload its
// settings.
func TestFreeze_SucceedsAfterRestartIfRestoreHangs(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	end := b.waitStreaming(a).ReplayLSN
	src := a.source()
	b.standby(ConfigSpec{Upstream: &src, RecoveryConf: map[string]string{"restore_command": "sleep 600"}})
	b.pm.Reload()
	a.pm.Stop()
	b.waitFor("restore_command is running", func(o Observation) bool { return o.StartupWait == "RestoreCommand" })
	if _, err := b.freeze(longWait); !errors.Is(err, ErrRestoring) || !errors.Is(err, ErrNotProven) {
		t.Fatalf("got %v", err)
	}
	b.pm.Stop()
	b.launch()
	if f := b.mustFreeze(); f.LSN < end {
		t.Errorf("frozen at %s, want at least %s", f.LSN, end)
	}
}

// PostgreSQL reads an incomplete record again in each attempt, and waits only if that took less than the retry interval.
func TestFreeze_SucceedsIfStartupProcessNeverWaits(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("SELECT pg_create_physical_replication_slot('keep', true)")
	b := newStandby(t, "b", a)
	replayed := b.waitStreaming(a).ReplayLSN
	b.pm.Stop()
	end, err := pgstate.ParseLSN(a.sql("SELECT pg_logical_emit_message(true, 'cut', repeat('x', 48 << 20))"))
	b.must(err)
	const segment = 1 << 20
	for at := replayed; at/segment < (end-1)/segment; at += segment {
		content, err := os.ReadFile(a.walFile(1, at))
		b.must(err)
		if at/segment+1 == (end-1)/segment {
			clear(content[segment/2:]) // at the end of a segment, PostgreSQL would retry only the next file
		}
		b.must(b.Data.WriteFile(b.walFile(1, at), content, 0o600))
	}
	spec := ConfigSpec{Parameters: b.parameters()}
	spec.Parameters["wal_retrieve_retry_interval"] = "1ms"
	b.standby(spec)
	b.launch()

	// An attempt may outlast several calls, and a reload during it would cancel the sleep that follows.
	resume := b.stopProcess("backend_type = 'startup' AND wait_event IS DISTINCT FROM '" + freezeWait + "'")
	pgtest.Wait(t, "a call without a reload", func() (bool, string) {
		reloads := 0
		_, err := b.Freezer.Freeze(t.Context(), againstA, func(ctx context.Context) error { reloads++; return b.reload(ctx) })
		return errors.Is(err, ErrNotProven) && reloads == 0, fmt.Sprint(reloads, " reloads: ", err)
	})
	resume()
	if f := b.mustFreeze(); f.LSN < replayed || f.LSN >= end {
		t.Errorf("frozen at %s, want a position from %s and before %s", f.LSN, replayed, end)
	}

	b.thaw(a)
	if got := b.sql("SHOW wal_retrieve_retry_interval"); got != "100ms" {
		t.Errorf("wal_retrieve_retry_interval is %s after the thaw", got)
	}
}

// gateWhileFrozen tries every way of writing primary_conninfo while frozen.
func (n *node) gateWhileFrozen(a *node) {
	t := n.t
	t.Helper()
	src := a.source()
	conf := func() string {
		t.Helper()
		s := readSettings(t, n.Data.Path("postgresql.conf"))
		return s["primary_conninfo"] + "|" + s["restore_command"]
	}
	spec := ConfigSpec{
		Standby: true, Upstream: &src, HBA: testHBA, Parameters: n.parameters(),
		RecoveryConf: map[string]string{"restore_command": "cp /nowhere/%f %p"},
	}
	for _, revision := range []int64{0, againstA.LeaderRevision} {
		spec.LeaderRevision = revision
		if ch, err := n.Config.WriteConfig(spec); !errors.Is(err, ErrFrozen) || ch.Files || conf() != "|" {
			t.Fatalf("revision %d: %+v, %v, %s", revision, ch, err, conf())
		}
	}
	file := filepath.Join(n.opt.StateDir, freezeFile)
	record, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	spec.LeaderRevision = againstA.LeaderRevision + 1
	if _, err := n.Config.WriteConfig(spec); !errors.Is(err, ErrFrozen) {
		t.Fatalf("with a record that cannot be read: %v", err)
	}
	if err := os.WriteFile(file, record, 0o600); err != nil {
		t.Fatal(err)
	}
	// A later leader may be followed, but restore_command stays empty.
	if _, err := n.Config.WriteConfig(spec); err != nil || !strings.Contains(conf(), "host=127.0.0.1") ||
		!strings.HasSuffix(conf(), "|") {
		t.Fatalf("%v, %s", err, conf())
	}
	spec.Upstream, spec.LeaderRevision = nil, 0
	if _, err := n.Config.WriteConfig(spec); err != nil || conf() != "|" {
		t.Fatalf("%v, %s", err, conf())
	}
	// Freeze writes the same file as WriteConfig, so no further reload is needed.
	n.configure(ConfigSpec{Standby: true, Frozen: true})
	n.mustFreeze()
	if ch := n.configure(ConfigSpec{Standby: true, Frozen: true}); ch.Files {
		t.Errorf("%+v", ch)
	}
}

// The new value is visible immediately, but the WAL receiver runs until the startup process stops it.
func TestFreeze_UnprovenUntilStartupProcessReloads(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t (i int)")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)

	resume := b.stopProcess("backend_type = 'startup'")
	b.wantUnproven("WAL receiver")
	if text := b.sql("SHOW primary_conninfo"); text != "" {
		t.Errorf("a new session shows %q", text)
	}
	a.waitSync(anyOf(1, "b"))
	if !a.commits(longWait) {
		t.Error("test precondition failed: the running WAL receiver did not acknowledge the commit")
	}
	acked := a.observe().FlushLSN
	resume()
	if f := b.mustFreeze(); f.LSN < acked {
		t.Errorf("vote %s, acknowledged %s", f.LSN, acked)
	}
	b.thaw(a)

	b.freezeWithoutThePostmaster()
	b.thaw(a)
	b.freezeWithoutAFreeConnection()
	b.thaw(a)

	// A query on the standby blocks replay indefinitely, so the freeze cancels it.
	b.sql("ALTER SYSTEM SET max_standby_streaming_delay = -1")
	b.pm.Reload()
	b.waitFor("the setting", func(Observation) bool { return b.sql("SHOW max_standby_streaming_delay") == "-1" })
	blocker, err := pgx.Connect(t.Context(), b.dsn())
	if err != nil {
		t.Fatal(err)
	}
	defer closeConn(blocker)
	if _, err := blocker.Exec(t.Context(), "BEGIN; SELECT * FROM t"); err != nil {
		t.Fatal(err)
	}
	a.sql("DROP TABLE t; CREATE TABLE t (i int)")
	b.waitFor("the replay waits for a lock", func(o Observation) bool { return o.StartupWait == "relation" })
	if !a.commits(longWait) {
		t.Fatal("no commit while the replay waits")
	}
	acked = a.observe().FlushLSN
	if f := b.mustFreeze(); f.LSN < acked {
		t.Errorf("vote %s, acknowledged %s", f.LSN, acked)
	}
	b.thaw(a)
	b.votesOfASlowReplay(a)
	b.freezeWhileConnecting()
}

// freezeWithoutThePostmaster covers the case that the persistent session has reloaded but the startup process has not
// been signaled.
func (n *node) freezeWithoutThePostmaster() {
	t := n.t
	t.Helper()
	kept := n.observerPID()
	if err := syscall.Kill(n.pm.Pid(), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := func() { _ = syscall.Kill(n.pm.Pid(), syscall.SIGCONT) }
	defer resume()
	pgtest.Wait(t, "Freeze is unconfirmed while the postmaster is suspended", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), shortWait)
		defer cancel()
		f, err := n.Freezer.Freeze(ctx, againstA, func(context.Context) error {
			n.pm.Reload()
			return syscall.Kill(kept, syscall.SIGHUP)
		})
		if !errors.Is(err, ErrNotProven) {
			t.Fatalf("%+v, %v", f, err)
		}
		return strings.Contains(err.Error(), "the postmaster is not accepting connections"), err.Error()
	})
	resume()
	n.mustFreeze()
}

// freezeWithoutAFreeConnection checks that a voter can freeze when clients use all connection slots.
func (n *node) freezeWithoutAFreeConnection() {
	n.t.Helper()
	n.observe()
	var taken []*pgx.Conn
	for {
		conn, err := pgx.Connect(n.t.Context(), n.dsn())
		if err != nil {
			if !strings.Contains(err.Error(), codeTooManyConns) {
				n.t.Fatal(err)
			}
			break
		}
		taken = append(taken, conn)
	}
	n.mustFreeze()
	for _, conn := range taken {
		closeConn(conn)
	}
}

// The agent terminates a hung WAL receiver only if the observation has none.
func TestObserve_OmitsConnectingReceiver(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a) // leaves the first receiver's values in shared memory
	b.followSilentHost()
}

// On a congested link, the kernel of the upstream can abandon a connection without a reset. A receiver that is waiting
// for a response has nothing to retransmit, and none of PostgreSQL's timeouts applies before it streams.
func TestReceiver_ReconnectsIfUpstreamDropsHandshake(t *testing.T) {
	t.Parallel()
	listener, conn := newStandby(t, "b", newPrimary(t, "a")).followSilentHost()
	if _, err := io.ReadFull(conn, make([]byte, 8)); err != nil { // the SSLRequest
		t.Fatal(err)
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	// Acknowledge the request now. In repair mode, closing the socket then sends nothing.
	for _, option := range []int{unix.TCP_QUICKACK, unix.TCP_REPAIR} {
		var set error
		err := raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, 1) })
		if err = errors.Join(err, set); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(conn.Close(), listener.SetDeadline(time.Now().Add(3*longWait))); err != nil {
		t.Fatal(err)
	}
	next, err := listener.Accept()
	if err != nil {
		t.Fatalf("the standby did not connect again: %v", err)
	}
	_ = next.Close()
}

// followSilentHost makes the standby connect to a host that accepts TCP connections but never responds, and checks
// how the waiting WAL receiver is observed. It returns that host's listener and its end of the connection.
func (n *node) followSilentHost() (*net.TCPListener, *net.TCPConn) {
	t := n.t
	t.Helper()
	silent, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = silent.Close() })
	_, port, err := net.SplitHostPort(silent.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	n.configure(ConfigSpec{Standby: true, Upstream: &Source{Host: "127.0.0.1", Port: port}})
	n.pm.Reload()
	if err := silent.SetDeadline(time.Now().Add(longWait)); err != nil {
		t.Fatal(err)
	}
	conn, err := silent.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if w := n.observe().WalReceiver; w != nil {
		t.Errorf("observed a WAL receiver that has not connected: %+v", *w)
	}
	if n.Processes.ConnectingReceiver(n.pm.Pid()) == 0 {
		t.Error("the process of the connecting WAL receiver was not found")
	}
	return silent, conn
}

// freezeWhileConnecting checks that a freeze stops a WAL receiver that is still connecting.
func (n *node) freezeWhileConnecting() {
	t := n.t
	t.Helper()
	if err := n.Freezer.RemoveFreezeRecord(); err != nil {
		t.Fatal(err)
	}
	n.followSilentHost()
	n.mustFreeze()
	if left := n.sql("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walreceiver'"); left != "0" {
		t.Errorf("%s WAL receivers are still running", left)
	}
}

// votesOfASlowReplay checks the vote when less WAL has been replayed than acknowledged.
func (n *node) votesOfASlowReplay(a *node) {
	t := n.t
	t.Helper()
	n.sql("SELECT pg_wal_replay_pause()")
	n.waitFor("paused", func(o Observation) bool { return o.ReplayPaused == "paused" })
	if !a.commits(longWait) {
		t.Fatal("no commit while the replay is paused")
	}
	acked := a.observe().FlushLSN
	if o := n.observe(); o.ReplayLSN >= acked {
		t.Fatalf("test precondition failed: replayed %s, acknowledged %s", o.ReplayLSN, acked)
	}
	if f := n.mustFreeze(); f.LSN < acked {
		t.Errorf("vote %s, acknowledged %s", f.LSN, acked)
	}
	n.thaw(a)

	// recovery_min_apply_delay must not prevent the proof, which depends on the startup process. That also holds after
	// a restart, when no received LSN is known.
	src := a.source()
	delayed := ConfigSpec{Standby: true, Upstream: &src, RecoveryConf: map[string]string{"recovery_min_apply_delay": "1h"}}
	n.configure(delayed)
	n.pm.Reload()
	n.waitFor("the delay", func(Observation) bool { return n.sql("SHOW recovery_min_apply_delay") == "1h" })
	if !a.commits(longWait) {
		t.Fatal("no commit with a delayed replay")
	}
	acked = a.observe().FlushLSN
	if f := n.mustFreeze(); f.LSN < acked {
		t.Errorf("vote %s, acknowledged %s", f.LSN, acked)
	}
	n.pm.Crash()
	delayed.Upstream, delayed.Frozen = nil, true
	n.configure(delayed)
	if o := n.launch(); o.ReceiveLSN != 0 {
		t.Fatalf("test precondition failed: received %s, want 0", o.ReceiveLSN)
	}
	if f := n.mustFreeze(); f.LSN < acked {
		t.Errorf("vote %s, acknowledged %s", f.LSN, acked)
	}
}

func TestFreezeRecord_ClearsTimeAfterReboot(t *testing.T) {
	s := newNode(t, "n").Server
	if err := s.Freezer.writeFreezeRecord(againstA); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(s.opt.StateDir, freezeFile)
	b, err := os.ReadFile(file)
	if err != nil || !strings.Contains(string(b), bootID()) || bootID() == "" {
		t.Fatalf("%s, %v", b, err)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(string(b), bootID(), "other", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	want := againstA
	want.Since = 0
	if rec, err := s.Freezer.FreezeRecord(); err != nil || *rec != want {
		t.Errorf("%+v, %v", rec, err)
	}
	if err := errors.Join(s.Freezer.RemoveFreezeRecord(), s.Freezer.RemoveFreezeRecord()); err != nil {
		t.Error(err)
	}
	if rec, err := s.Freezer.FreezeRecord(); rec != nil || err != nil {
		t.Errorf("%+v, %v", rec, err)
	}
}

// A promotion periodically calls UnblockReplay. If the server hangs, the call must return so that the promotion can
// detect that and be canceled.
func TestUnblockReplay_TimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := New(Options{DataDir: t.TempDir()}, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		<-s.Status.obs.token // simulate a query that never returns
		defer s.Status.obs.unlock()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			s.Freezer.UnblockReplay(t.Context())
		}()
		select {
		case <-ended:
		case <-time.After(time.Minute):
			t.Fatal("the call did not return")
		}
	})
}
