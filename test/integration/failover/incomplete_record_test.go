//go:build integration

package failover

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestFailover_IncompleteRecord loses a primary in the middle of a WAL record. The new timeline then begins before the
// end of the other standby's WAL.
func TestFailover_IncompleteRecord(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for where, powerOff := range map[string]func(*harness.Scenario, *cluster.Member){
		"segment boundary": powerOffAtSegmentBoundary,
		"same segment":     func(s *harness.Scenario, m *cluster.Member) { powerOffWhileSending(s, m, 0) },
		"next segment": func(s *harness.Scenario, m *cluster.Member) {
			powerOffWhileSending(s, m, harness.WALSegmentSize-256<<10)
		},
	} {
		t.Run(where+", early follower", func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{HAProxy: true}
			o.Parameters = harness.LongReplicationTimeouts()
			if where == "next segment" {
				maps.Copy(o.Parameters, harness.NeverIdleRecovery())
			}
			o.Config = func(_ string, c map[string]any) { cluster.Section(c, "postgresql")["pre_promote"] = "sleep 0.5" }
			s := harness.New(t, o)
			s.WaitForVoters(2)
			failOverInRecord(s, harness.NoLoss, where != "same segment", func(old *cluster.Member) { powerOff(s, old) })
		})
		t.Run(where+", late follower", func(t *testing.T) {
			t.Parallel()
			s := harness.New(t, cluster.Options{
				HAProxy: true, Parameters: harness.LongReplicationTimeouts(),
				Mode: cluster.Asynchronous, // a quorum failover would need the late follower's vote
				TTL:  8 * time.Second,      // the failover waits for the lease
			})
			failOverInRecord(s, harness.TailLoss, where != "same segment", func(old *cluster.Member) {
				powerOff(s, old)
				late := s.Others(old)[0]
				s.Must(late.Freeze(s.Ctx, cluster.Agent))
				_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old, late)
				s.Must(err)
				s.Must(late.Thaw(s.Ctx))
			})
		})
	}
}

// A cascading standby keeps its upstream, so its agent finds the record only when streaming has stopped.
func TestFailover_IncompleteRecordInCascade(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{DCS: map[string]any{"maximum_lag_on_failover": 8 * harness.WALSegmentSize}})
	old := s.WaitStable()
	middle, last := s.Others(old)[0], s.Others(old)[1]
	s.Must(last.Reconfigure(func(c map[string]any) { c["tags"] = map[string]any{"replicatefrom": middle.Name, "nofailover": true} }))
	s.Reload(last)
	s.WaitTrue(middle, "SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'")
	s.WaitForVoters(1)
	s.MarkLogs()
	powerOffAtSegmentBoundary(s, old)
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.SQL(middle, "CREATE TABLE after_failover ()")
	s.WaitTrue(last, "SELECT to_regclass('after_failover') IS NOT NULL")
	if last.Reported(cluster.JobStarted("clone")) {
		s.Errorf("%s was cloned", last.Name)
	}
}

// failOverInRecord checks that all members follow the next primary without a clone or a gap in their WAL.
func failOverInRecord(s *harness.Scenario, loss harness.LossPolicy, acrossSegments bool, fail func(primary *cluster.Member)) {
	s.Helper()
	s.Patch(map[string]any{"maximum_lag_on_failover": 8 * harness.WALSegmentSize})
	old := s.WaitStable()
	w := s.NewWriter(cluster.WriterOptions{})
	s.MarkLogs()
	fault := cluster.Mono()
	fail(old)
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.WaitWritesOn(w, successor)
	s.Must(old.PowerOn(s.Ctx))
	s.CheckLedger(loss, fault, w, nil)
	const retryInterval = "SHOW wal_retrieve_retry_interval"
	for _, m := range s.Others(old) {
		if got, want := s.SQL(m, retryInterval), s.SQL(old, retryInterval); got != want {
			s.Errorf("%s has kept a retry interval of %s, want %s", m.Name, got, want)
		}
	}
	for _, m := range s.Others(successor) {
		if m.Reported(cluster.JobStarted("clone")) || m != old && m.Reported(cluster.JobStarted("rewind")) {
			s.Errorf("%s was cloned or rewound", m.Name)
		}
		if m != old && acrossSegments && !m.Logged("discarding an incomplete record") {
			s.Errorf("%s did not discard the record", m.Name)
		}
		log, err := os.ReadFile(filepath.Join(m.StateDir(), "postgres.log"))
		s.Must(err)
		if line := regexp.MustCompile(`(PANIC|is ahead of the).*`).Find(log); line != nil {
			s.Errorf("%s skipped the first segment of the new timeline: %s", m.Name, line)
		}
	}
}

// powerOffWhileSending powers off the primary when its standbys have a part of a record that begins near an offset in a
// segment. The socket buffers limit that part.
func powerOffWhileSending(s *harness.Scenario, primary *cluster.Member, offset int) {
	s.Helper()
	signal := func(m *cluster.Member, view string, sig syscall.Signal) {
		for text := range strings.FieldsSeq(s.SQL(m, "SELECT string_agg(pid::text, ' ') FROM "+view)) {
			pid, err := strconv.Atoi(text)
			s.Must(err)
			s.Must(syscall.Kill(pid, sig))
		}
	}
	const emit = "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'cut', repeat('x', %d))"
	s.SQL(primary, "SELECT pg_switch_wal()")
	start := s.SQL(primary, fmt.Sprintf(emit, offset))
	for _, m := range s.Others(primary) {
		s.WaitTrue(m, "SELECT pg_last_wal_replay_lsn() >= '"+start+"'")
		signal(m, "pg_stat_wal_receiver", syscall.SIGSTOP)
	}
	end := s.SQL(primary, fmt.Sprintf(emit, 3*harness.WALSegmentSize))
	s.WaitTrue(primary, "SELECT min(sent_lsn) - '"+start+"' > 512 << 10 FROM pg_stat_replication")
	signal(primary, "pg_stat_replication", syscall.SIGSTOP)
	for _, m := range s.Others(primary) {
		signal(m, "pg_stat_wal_receiver", syscall.SIGCONT)
		s.WaitTrue(m, "SELECT l - '"+start+"' > 256 << 10 AND l < '"+end+"' FROM pg_last_wal_receive_lsn() l")
	}
	s.Must(primary.Crash(s.Ctx))
}

// powerOffAtSegmentBoundary powers off the primary when its standbys have the current segment, most of which is the
// beginning of one record. That is where a full disk ends the WAL.
func powerOffAtSegmentBoundary(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	s.SQL(primary, "SELECT pg_switch_wal()")
	boundary := s.SQL(primary, fmt.Sprintf("SELECT l + (%[1]d - (l - '0/0') %% %[1]d) FROM pg_current_wal_insert_lsn() l", harness.WALSegmentSize))
	name := s.SQL(primary, "SELECT pg_walfile_name('"+boundary+"'::pg_lsn + 1)")

	// A file lease blocks the server when it opens the next segment.
	path := filepath.Join(primary.DataDir(), "pg_wal", name)
	s.Must(primary.WritePrivate(path, make([]byte, harness.WALSegmentSize)))
	next, err := os.Open(path)
	s.Must(err)
	defer next.Close()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the file lease", func(context.Context) (bool, string) {
		_, err := unix.FcntlInt(next.Fd(), unix.F_SETLEASE, unix.F_RDLCK) // a child of another test may have the file open
		return err == nil, fmt.Sprint(err)
	}))

	conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
	s.Must(err)
	defer conn.PgConn().Conn().Close()
	conn.PgConn().Exec(s.Ctx, fmt.Sprintf("SELECT pg_logical_emit_message(true, 'cut', repeat('x', %d))", 2*harness.WALSegmentSize))
	for _, m := range s.Others(primary) {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to receive WAL up to "+boundary, func(ctx context.Context) (bool, string) {
			s.Must(syscall.Kill(primary.PostmasterPID(), syscall.SIGHUP)) // the blocked process cannot wake the WAL senders
			received, err := m.SQL(ctx, "SELECT pg_last_wal_receive_lsn()")
			return received == boundary, fmt.Sprint(received, err)
		}))
	}
	s.Must(primary.Crash(s.Ctx))
	s.Must(os.Remove(path))
}
