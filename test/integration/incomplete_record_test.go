//go:build integration

package integration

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
)

const walSegmentSize = 16 << 20

// TestFailover_IncompleteRecord loses a primary in the middle of a WAL record. The new timeline then begins before the
// end of the other standby's WAL.
func TestFailover_IncompleteRecord(t *testing.T) {
	t.Parallel()
	for where, powerOff := range map[string]func(*scenario, *cluster.Member){
		"segment boundary": (*scenario).powerOffAtSegmentBoundary,
		"same segment":     func(s *scenario, m *cluster.Member) { s.powerOffWhileSending(m, 0) },
		"next segment":     func(s *scenario, m *cluster.Member) { s.powerOffWhileSending(m, walSegmentSize-256<<10) },
	} {
		t.Run(where+", early follower", func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{HAProxy: true}
			o.Parameters = longReplicationTimeouts()
			if where == "next segment" {
				maps.Copy(o.Parameters, neverIdleRecovery())
			}
			o.Config = func(_ string, c map[string]any) { cluster.Section(c, "postgresql")["pre_promote"] = "sleep 0.5" }
			s := newScenario(t, o)
			s.waitVoters(2)
			s.failOverInRecord(noLoss, where != "same segment", func(old *cluster.Member) { powerOff(s, old) })
		})
		t.Run(where+", late follower", func(t *testing.T) {
			t.Parallel()
			s := newScenario(t, cluster.Options{
				HAProxy: true, Parameters: longReplicationTimeouts(),
				Mode: cluster.Asynchronous, // a quorum failover would need the late follower's vote
				TTL:  8 * time.Second,      // the failover waits for the lease
			})
			s.failOverInRecord(tailLoss, where != "same segment", func(old *cluster.Member) {
				powerOff(s, old)
				late := s.Others(old)[0]
				s.must(late.Freeze(s.ctx, cluster.Agent))
				_, err := s.WaitPrimary(s.ctx, promoteTimeout, old, late)
				s.must(err)
				s.must(late.Thaw(s.ctx))
			})
		})
	}
}

// A cascading standby keeps its upstream, so its agent finds the record only when streaming has stopped.
func TestFailover_IncompleteRecordInCascade(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{DCS: map[string]any{"maximum_lag_on_failover": 8 * walSegmentSize}})
	old := s.waitStable()
	middle, last := s.Others(old)[0], s.Others(old)[1]
	s.must(last.Reconfigure(func(c map[string]any) { c["tags"] = map[string]any{"replicatefrom": middle.Name, "nofailover": true} }))
	s.reload(last)
	s.waitTrue(middle, "SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'")
	s.waitVoters(1)
	s.MarkLogs()
	s.powerOffAtSegmentBoundary(old)
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.sql(middle, "CREATE TABLE after_failover ()")
	s.waitTrue(last, "SELECT to_regclass('after_failover') IS NOT NULL")
	if last.Reported(cluster.JobStarted("clone")) {
		s.Errorf("%s was cloned", last.Name)
	}
}

// longReplicationTimeouts returns parameters that keep a standby connected while a test suspends its WAL sender or
// receiver. With pgha's defaults, both ends disconnect after 5 s.
func longReplicationTimeouts() map[string]any {
	return map[string]any{"wal_sender_timeout": "60s", "wal_receiver_timeout": "60s"}
}

// neverIdleRecovery returns parameters with which each attempt to read WAL takes longer than the retry interval, as it
// does with a large incomplete record, a slow archive or a busy host. PostgreSQL then never waits between attempts.
func neverIdleRecovery() map[string]any {
	return map[string]any{"wal_retrieve_retry_interval": "1ms"}
}

// waitTrue waits until a query returns true.
func (s *scenario) waitTrue(m *cluster.Member, query string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+": "+query, func(ctx context.Context) (bool, string) {
		holds, err := m.SQL(ctx, query)
		return holds == "t", fmt.Sprint(holds, err)
	}))
}

// failOverInRecord checks that all members follow the next primary without a clone or a gap in their WAL.
func (s *scenario) failOverInRecord(loss lossPolicy, acrossSegments bool, fail func(primary *cluster.Member)) {
	s.Helper()
	s.patch(map[string]any{"maximum_lag_on_failover": 8 * walSegmentSize})
	old := s.waitStable()
	w := s.startWriter(cluster.WriterOptions{})
	s.MarkLogs()
	fault := cluster.Mono()
	fail(old)
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.waitWritesOn(w, successor)
	s.must(old.PowerOn(s.ctx))
	s.verify(loss, fault, w, nil)
	const retryInterval = "SHOW wal_retrieve_retry_interval"
	for _, m := range s.Others(old) {
		if got, want := s.sql(m, retryInterval), s.sql(old, retryInterval); got != want {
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
		s.must(err)
		if line := regexp.MustCompile(`(PANIC|is ahead of the).*`).Find(log); line != nil {
			s.Errorf("%s skipped the first segment of the new timeline: %s", m.Name, line)
		}
	}
}

// powerOffWhileSending powers off the primary when its standbys have a part of a record that begins near an offset in a
// segment. The socket buffers limit that part.
func (s *scenario) powerOffWhileSending(primary *cluster.Member, offset int) {
	s.Helper()
	signal := func(m *cluster.Member, view string, sig syscall.Signal) {
		for text := range strings.FieldsSeq(s.sql(m, "SELECT string_agg(pid::text, ' ') FROM "+view)) {
			pid, err := strconv.Atoi(text)
			s.must(err)
			s.must(syscall.Kill(pid, sig))
		}
	}
	const emit = "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'cut', repeat('x', %d))"
	s.sql(primary, "SELECT pg_switch_wal()")
	start := s.sql(primary, fmt.Sprintf(emit, offset))
	for _, m := range s.Others(primary) {
		s.waitTrue(m, "SELECT pg_last_wal_replay_lsn() >= '"+start+"'")
		signal(m, "pg_stat_wal_receiver", syscall.SIGSTOP)
	}
	end := s.sql(primary, fmt.Sprintf(emit, 3*walSegmentSize))
	s.waitTrue(primary, "SELECT min(sent_lsn) - '"+start+"' > 512 << 10 FROM pg_stat_replication")
	signal(primary, "pg_stat_replication", syscall.SIGSTOP)
	for _, m := range s.Others(primary) {
		signal(m, "pg_stat_wal_receiver", syscall.SIGCONT)
		s.waitTrue(m, "SELECT l - '"+start+"' > 256 << 10 AND l < '"+end+"' FROM pg_last_wal_receive_lsn() l")
	}
	s.must(primary.Crash(s.ctx))
}

// powerOffAtSegmentBoundary powers off the primary when its standbys have the current segment, most of which is the
// beginning of one record. That is where a full disk ends the WAL.
func (s *scenario) powerOffAtSegmentBoundary(primary *cluster.Member) {
	s.Helper()
	s.sql(primary, "SELECT pg_switch_wal()")
	boundary := s.sql(primary, fmt.Sprintf("SELECT l + (%[1]d - (l - '0/0') %% %[1]d) FROM pg_current_wal_insert_lsn() l", walSegmentSize))
	name := s.sql(primary, "SELECT pg_walfile_name('"+boundary+"'::pg_lsn + 1)")

	// A file lease blocks the server when it opens the next segment.
	path := filepath.Join(primary.DataDir(), "pg_wal", name)
	s.must(primary.WritePrivate(path, make([]byte, walSegmentSize)))
	next, err := os.Open(path)
	s.must(err)
	defer next.Close()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the file lease", func(context.Context) (bool, string) {
		_, err := unix.FcntlInt(next.Fd(), unix.F_SETLEASE, unix.F_RDLCK) // a child of another test may have the file open
		return err == nil, fmt.Sprint(err)
	}))

	conn, err := s.Connect(s.ctx, primary.DSN(), nil)
	s.must(err)
	defer conn.PgConn().Conn().Close()
	conn.PgConn().Exec(s.ctx, fmt.Sprintf("SELECT pg_logical_emit_message(true, 'cut', repeat('x', %d))", 2*walSegmentSize))
	for _, m := range s.Others(primary) {
		s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to receive WAL up to "+boundary, func(ctx context.Context) (bool, string) {
			s.must(syscall.Kill(primary.PostmasterPID(), syscall.SIGHUP)) // the blocked process cannot wake the WAL senders
			received, err := m.SQL(ctx, "SELECT pg_last_wal_receive_lsn()")
			return received == boundary, fmt.Sprint(received, err)
		}))
	}
	s.must(primary.Crash(s.ctx))
	s.must(os.Remove(path))
}
