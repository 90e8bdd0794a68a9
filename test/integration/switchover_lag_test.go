//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

func TestSwitchover_LaggingStandbys(t *testing.T) {
	t.Parallel()
	o := cluster.Options{Parameters: map[string]any{
		"max_standby_streaming_delay": -1, "autovacuum": "off",
		"wal_sender_timeout": "10min", // PostgreSQL must not end the sender of the stalled standby
	}}
	s := newScenario(t, o)
	s.step("refused if the candidate's replay is stalled", func(s *scenario) {
		old, candidate := s.waitStable(), s.standby()
		postmaster := old.PostmasterPID()
		startup := s.serverProcess(candidate, "startup")
		s.must(startup.Signal(unix.SIGSTOP))
		defer func() { s.must(startup.Signal(unix.SIGCONT)) }()
		s.causeReplayLag(old, candidate)
		done := make(chan struct{})
		var out string
		var err error
		go func() {
			defer close(done)
			out, err = s.ctlOutput("switchover", "--candidate", candidate.Name, "--force")
		}()
		defer func() { <-done }()
		waiting := "waiting for " + candidate.Name + " to replay"
		s.waitOutput(waiting, "why", s.Options.Scope, old.Name)
		s.sql(old, "INSERT INTO bulk VALUES ('during the wait')")
		<-done
		if err == nil || !strings.Contains(out, waiting) || !strings.Contains(strings.Join(strings.Fields(out), " "), "has not decreased") {
			s.Errorf("want the wait to be shown, and a refusal because of the lag: %v\n%s", err, out)
		}
		if old.PostmasterPID() != postmaster || s.health(old, "/primary") != http.StatusOK {
			s.Errorf("the refused switchover stopped the primary\n%s", s.Dump(s.ctx))
		}
	})
	s.step("writes stop only after a blocked candidate has caught up", func(s *scenario) {
		old, candidate := s.waitStable(), s.standby()
		s.sql(old, "CREATE TABLE locked ()")
		s.waitRow(candidate, "FROM pg_class WHERE relname = 'locked'")
		s.holdSnapshot(candidate, "SELECT FROM locked")
		s.sql(old, "DROP TABLE locked")
		s.waitRow(candidate, "FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event_type = 'Lock'")
		s.causeReplayLag(old, candidate)
		w, start := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN()}), cluster.Mono()
		// Replay stays stopped until the leader has noticed the lag, however fast the candidate would be.
		startup := s.serverProcess(candidate, "startup")
		s.must(startup.Signal(unix.SIGSTOP))
		defer func() { _ = startup.Signal(unix.SIGCONT) }() // it exits at the promotion
		done := s.startPghactl("switchover", "--candidate", candidate.Name, "--force")
		s.must(s.WaitLog(s.ctx, old, shortTimeout, "waiting for the switchover candidate to catch up"))
		s.must(s.WaitLog(s.ctx, candidate, shortTimeout, "canceled sessions that blocked WAL replay"))
		s.sql(old, "INSERT INTO bulk VALUES ('after the query was canceled')")
		s.must(startup.Signal(unix.SIGCONT))
		s.must(<-done)
		if !old.Logged("switchover candidate has caught up") {
			s.Errorf("%s did not wait for the candidate\n%s", old.Name, s.Dump(s.ctx))
		}
		s.waitWritesOn(w, candidate)
		s.verify(noLoss, start, w, nil)
	})
	s.step("a stalled standby that is not the candidate is disconnected", func(s *scenario) {
		old := s.waitStable()
		candidate, other := s.Others(old)[0], s.Others(old)[1]
		receiver := s.serverProcess(other, "walreceiver")
		s.must(receiver.Signal(unix.SIGSTOP))
		defer func() { _ = receiver.Signal(unix.SIGCONT) }() // its agent may have restarted the server
		s.sql(old, bulkInsert)                               // fills the socket, so that the sender blocks the shutdown checkpoint
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK, candidate.Name)
		s.sql(candidate, "INSERT INTO bulk VALUES ('confirmed by the former primary')")
		if !old.Logged("terminated a WAL sender that delayed the shutdown") {
			s.Errorf("the sender of %s did not delay the shutdown\n%s", other.Name, s.Dump(s.ctx))
		}
	})
	s.waitStable()
}

// bulkInsert writes about 16 MB of WAL.
const bulkInsert = "CREATE TABLE IF NOT EXISTS bulk (t char(1000)); INSERT INTO bulk SELECT '' FROM generate_series(1, 15000)"

// causeReplayLag writes WAL on the primary, and waits until the standby has received it without replaying it.
func (s *scenario) causeReplayLag(primary, standby *cluster.Member) {
	s.Helper()
	s.sql(primary, bulkInsert)
	s.waitRow(standby, "WHERE pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 10e6")
}

// waitRow waits until a SELECT with the given clauses finds one row on m.
func (s *scenario) waitRow(m *cluster.Member, clauses string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "a row "+clauses+" on "+m.Name, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) "+clauses)
		return n == "1", fmt.Sprint(n, err)
	}))
}

func TestStandby_ReportSurvivesVacuum(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"max_standby_streaming_delay": 0}})
	old, standby := s.waitStable(), s.standby()
	s.sql(old, "CREATE TABLE stock AS SELECT generate_series(1, 1000) AS item")
	s.waitRow(standby, "FROM pg_class WHERE relname = 'stock'")
	report, err := s.Connect(s.ctx, standby.DSN(), nil)
	s.must(err)
	defer report.Close(s.ctx)
	s.pooledExec(report, "BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE stock")
	s.waitRow(old, "FROM pg_replication_slots WHERE xmin IS NOT NULL AND slot_name = '"+standby.Name+"'")
	s.sql(old, "DELETE FROM stock")
	s.sql(old, "VACUUM (TRUNCATE false) stock") // feedback does not prevent the lock for cutting off empty pages
	s.sql(old, "CREATE TABLE vacuumed ()")
	s.waitRow(standby, "FROM pg_class WHERE relname = 'vacuumed'")
	if rows := s.pooledValue(report, "SELECT count(*)::text FROM stock"); rows != "1000" {
		s.Errorf("the report sees %s rows", rows)
	}
	s.pooledExec(report, "COMMIT")

	// The slots of the former primary must not hold back the new primary's vacuum.
	s.mustPghactl("switchover", "--force")
	s.waitStable()
	s.waitRow(old, "WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE xmin IS NOT NULL)")
}
