//go:build integration

package diagnosis

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/integration/harness"
)

// suspendWALReceiver checks that a WAL receiver that is blocked on disk I/O, and so receives no messages, keeps its
// connection.
func suspendWALReceiver(s *harness.Scenario) {
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	before := s.ServerProcess(standby, "walreceiver")
	for range 3 {
		// A receiver blocks while it writes a message. On an idle stream, half of its timeout may have passed already.
		written := s.SQL(primary, "SELECT pg_logical_emit_message(true, 'x', 'y')")
		s.WaitTrue(standby, "SELECT pg_last_wal_receive_lsn() >= '"+written+"'")
		s.Must(before.Signal(unix.SIGSTOP))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the WAL receiver to be suspended",
			func(context.Context) (bool, string) { return before.Stopped(), "still running" }))
		s.Must(s.Holds(s.Ctx, 3*time.Second, "the WAL receiver to be suspended",
			func(context.Context) (bool, string) { return before.Stopped(), "still running" }))
		s.Must(before.Signal(unix.SIGCONT))
		s.WaitStable()
	}
	if now := s.ServerProcess(standby, "walreceiver"); now.PID != before.PID {
		s.Errorf("streaming was interrupted: WAL receiver PID %d → %d", before.PID, now.PID)
	}
}
