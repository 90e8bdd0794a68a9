//go:build integration

package failover

import (
	"net/http"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestSwitchover_LaggingStandbys(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := cluster.Options{Parameters: map[string]any{
		"max_standby_streaming_delay": -1, "autovacuum": "off",
		"wal_sender_timeout": "10min", // PostgreSQL must not end the sender of the stalled standby
	}}
	s := harness.New(t, o)
	s.Step("refused if the candidate's replay is stalled", func(s *harness.Scenario) {
		old, candidate := s.WaitStable(), s.Standby()
		postmaster := old.PostmasterPID()
		startup := s.ServerProcess(candidate, "startup")
		s.Must(startup.Signal(unix.SIGSTOP))
		defer func() { s.Must(startup.Signal(unix.SIGCONT)) }()
		causeReplayLag(s, old, candidate)
		done := make(chan struct{})
		var out string
		var err error
		go func() {
			defer close(done)
			out, err = s.CtlOutput("switchover", "--candidate", candidate.Name, "--force")
		}()
		defer func() { <-done }()
		waiting := "waiting for " + candidate.Name + " to replay"
		s.WaitOutput(waiting, "why", s.Options.Scope, old.Name)
		s.SQL(old, "INSERT INTO bulk VALUES ('during the wait')")
		<-done
		if err == nil || !strings.Contains(out, waiting) || !strings.Contains(strings.Join(strings.Fields(out), " "), "has not decreased") {
			s.Errorf("want the wait to be shown, and a refusal because of the lag: %v\n%s", err, out)
		}
		if old.PostmasterPID() != postmaster || s.Health(old, "/primary") != http.StatusOK {
			s.Errorf("the refused switchover stopped the primary\n%s", s.Dump(s.Ctx))
		}
	})
	s.Step("writes stop only after a blocked candidate has caught up", func(s *harness.Scenario) {
		old, candidate := s.WaitStable(), s.Standby()
		s.SQL(old, "CREATE TABLE locked ()")
		s.WaitRow(candidate, "FROM pg_class WHERE relname = 'locked'")
		s.HoldSnapshot(candidate, "SELECT FROM locked")
		s.SQL(old, "DROP TABLE locked")
		s.WaitRow(candidate, "FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event_type = 'Lock'")
		causeReplayLag(s, old, candidate)
		w, start := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN()}), cluster.Mono()
		// Replay stays stopped until the leader has noticed the lag, however fast the candidate would be.
		startup := s.ServerProcess(candidate, "startup")
		s.Must(startup.Signal(unix.SIGSTOP))
		defer func() { _ = startup.Signal(unix.SIGCONT) }() // it exits at the promotion
		done := s.StartPghactl("switchover", "--candidate", candidate.Name, "--force")
		s.Must(s.WaitLog(s.Ctx, old, harness.ShortTimeout, "waiting for the switchover candidate to catch up"))
		s.Must(s.WaitLog(s.Ctx, candidate, harness.ShortTimeout, "canceled sessions that blocked WAL replay"))
		s.SQL(old, "INSERT INTO bulk VALUES ('after the query was canceled')")
		s.Must(startup.Signal(unix.SIGCONT))
		s.Must(<-done)
		if !old.Logged("switchover candidate has caught up") {
			s.Errorf("%s did not wait for the candidate\n%s", old.Name, s.Dump(s.Ctx))
		}
		s.WaitWritesOn(w, candidate)
		s.CheckLedger(harness.NoLoss, start, w, nil)
	})
	s.Step("a stalled standby that is not the candidate is disconnected", func(s *harness.Scenario) {
		old := s.WaitStable()
		candidate, other := s.Others(old)[0], s.Others(old)[1]
		receiver := s.ServerProcess(other, "walreceiver")
		s.Must(receiver.Signal(unix.SIGSTOP))
		defer func() { _ = receiver.Signal(unix.SIGCONT) }() // its agent may have restarted the server
		s.SQL(old, bulkInsert)                               // fills the socket, so that the sender blocks the shutdown checkpoint
		s.Post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK, candidate.Name)
		s.SQL(candidate, "INSERT INTO bulk VALUES ('confirmed by the former primary')")
		if !old.Logged("terminated a WAL sender that delayed the shutdown") {
			s.Errorf("the sender of %s did not delay the shutdown\n%s", other.Name, s.Dump(s.Ctx))
		}
	})
	s.WaitStable()
}

// bulkInsert writes about 16 MB of WAL.
const bulkInsert = "CREATE TABLE IF NOT EXISTS bulk (t char(1000)); INSERT INTO bulk SELECT '' FROM generate_series(1, 15000)"

// causeReplayLag writes WAL on the primary, and waits until the standby has received it without replaying it.
func causeReplayLag(s *harness.Scenario, primary, standby *cluster.Member) {
	s.Helper()
	s.SQL(primary, bulkInsert)
	s.WaitRow(standby, "WHERE pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 10e6")
}

func TestStandby_ReportSurvivesVacuum(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"max_standby_streaming_delay": 0}})
	old, standby := s.WaitStable(), s.Standby()
	s.SQL(old, "CREATE TABLE stock AS SELECT generate_series(1, 1000) AS item")
	s.WaitRow(standby, "FROM pg_class WHERE relname = 'stock'")
	report, err := s.Connect(s.Ctx, standby.DSN(), nil)
	s.Must(err)
	defer report.Close(s.Ctx)
	s.PooledExec(report, "BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE stock")
	s.WaitRow(old, "FROM pg_replication_slots WHERE xmin IS NOT NULL AND slot_name = '"+standby.Name+"'")
	s.SQL(old, "DELETE FROM stock")
	s.SQL(old, "VACUUM (TRUNCATE false) stock") // feedback does not prevent the lock for cutting off empty pages
	s.SQL(old, "CREATE TABLE vacuumed ()")
	s.WaitRow(standby, "FROM pg_class WHERE relname = 'vacuumed'")
	if rows := s.PooledValue(report, "SELECT count(*)::text FROM stock"); rows != "1000" {
		s.Errorf("the report sees %s rows", rows)
	}
	s.PooledExec(report, "COMMIT")

	// The slots of the former primary must not hold back the new primary's vacuum.
	s.MustPghactl("switchover", "--force")
	s.WaitStable()
	s.WaitRow(old, "WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE xmin IS NOT NULL)")
}
