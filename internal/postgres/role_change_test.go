package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn/ctxwatch"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// These tests check that a role change does no avoidable work.

func TestObserver_KeepsConnectionAfterCancellation(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	pid := n.observerPID()
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for range 20 { // waiting for the observer's lock may fail first
		var one int
		if err := n.Status.queryRow(canceled, "SELECT 1", &one); !errors.Is(err, context.Canceled) {
			t.Fatalf("got error %v", err)
		}
		if _, err := n.Status.Observe(canceled); !errors.Is(err, context.Canceled) {
			t.Fatalf("got error %v", err)
		}
	}
	if now := n.observerPID(); now != pid {
		t.Errorf("session %d was replaced by %d", pid, now)
	}
	// A statement that outlasts the grace period is still interrupted.
	running, cancel := context.WithCancel(t.Context())
	defer time.AfterFunc(10*time.Millisecond, cancel).Stop()
	var ignored string
	if err := n.Status.queryRow(running, "SELECT pg_sleep(60)::text", &ignored); err == nil {
		t.Error("the statement was not interrupted")
	}
	n.observe()
}

// deadlineConn records the last deadline.
type deadlineConn struct {
	net.Conn
	deadline time.Time
}

func (c *deadlineConn) SetDeadline(t time.Time) error { c.deadline = t; return nil }

func TestGracefulCancel_GraceOnlyForCancellation(t *testing.T) {
	conn := &deadlineConn{}
	var h ctxwatch.Handler = gracefulCancel{conn}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	before := time.Now()
	if h.HandleCancel(canceled); conn.deadline.Before(before.Add(cancelGrace)) {
		t.Error("a canceled statement got no time to finish")
	}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if h.HandleCancel(expired); conn.deadline.After(time.Now()) {
		t.Error("an expired deadline was extended")
	}
	if h.HandleUnwatchAfterCancel(); !conn.deadline.IsZero() {
		t.Error("the deadline remains for the next statement")
	}
}

func TestLoadSync_ReloadsOnlyIfNotLoaded(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	load := func(when string, wantReload bool, names ...string) {
		t.Helper()
		reloaded := false
		pgtest.Wait(t, when, func() (bool, string) { // the call has a short timeout
			reloaded = false
			_, err := n.Sync.LoadSync(t.Context(), anyOf(1, names...), func(context.Context) error {
				reloaded = true
				n.sql("SELECT pg_reload_conf()")
				return nil
			})
			return err == nil, fmt.Sprint(err)
		})
		if text, _ := SyncText(anyOf(1, names...)); reloaded != wantReload || n.observe().SyncNames != text {
			t.Errorf("%s: reloaded %t, the server has %q", when, reloaded, n.observe().SyncNames)
		}
	}
	load("first value", true, "b")
	load("same value", false, "b")
	load("other value", true, "b", "c")
	n.configure(ConfigSpec{})
	load("same value after a rewrite without it", true, "b", "c")
	n.Sync.state.shown.Checkpointer++
	load("same value in another incarnation", true, "b", "c")
}

func TestWriteConfig_RoleChangeIsNotValidated(t *testing.T) {
	t.Parallel()
	n := newNode(t, "a")
	n.initDB(Option{Name: "wal-segsize", Value: "1"}, Option{Name: "locale", Value: "C"})
	base := n.parameters()
	base["max_connections"] = "100" // as in pg_control, so that a standby does not raise it
	n.configure(ConfigSpec{Parameters: base})
	// Validation would report this line.
	n.must(os.WriteFile(n.Data.Path("postgresql.base.conf"), []byte("no such line\n"), 0o600))
	src := n.source()
	restore := map[string]string{"restore_command": "false"}
	for i, spec := range []ConfigSpec{
		{Standby: true, Frozen: true}, {Standby: true, Upstream: &src, RecoveryConf: restore}, {},
	} {
		spec.Parameters = base
		if ch := n.configure(spec); !ch.Files || ch.Refused != "" || ch.RestartNeeded {
			t.Errorf("step %d: got %+v", i, ch)
		}
	}
	for _, name := range []string{"wal_receiver_timeout", "restart_after_crash", "hot_standby_feedback"} {
		parameters := maps.Clone(base)
		parameters[name] = "invalid"
		if ch := n.configure(ConfigSpec{Parameters: parameters}); ch.Refused == "" && ch.Dropped[name] == "" {
			t.Errorf("the user's %s was not validated", name)
		}
		n.configure(ConfigSpec{Parameters: base})
	}
}
