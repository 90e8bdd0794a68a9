//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestShutdown_StalledWALReceivers checks that a stalled WAL archiver host or logical subscriber does not delay a
// handover, although PostgreSQL waits for both during shutdown.
func TestShutdown_StalledWALReceivers(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"wal_level": "logical"}})
	for name, handOver := range map[string]func(*cluster.Member){
		"switchover": func(old *cluster.Member) {
			s.Post("/switchover", map[string]any{"leader": old.Name}, 200, "witched over")
		},
		"the leader's agent is stopped": func(old *cluster.Member) { s.Must(old.Stop(s.Ctx)) },
	} {
		s.Step(name, func(s *harness.Scenario) {
			old := s.WaitStable()
			w := s.NewWriter(cluster.WriterOptions{})
			slot := startStalledReceivers(s, old)
			fault := cluster.Mono()
			handOver(old)
			successor, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, old)
			s.Must(err)
			s.SQL(successor, "SELECT pg_drop_replication_slot('"+slot+"')") // it has survived
			s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
			s.CheckShortOutage(w, fault)
			if !old.Running() {
				s.Must(old.Start())
			}
			s.CheckLedger(harness.NoLoss, fault, w, nil)
		})
	}
}

// startStalledReceivers starts a physical and a logical receiver that request more WAL than the socket buffers can
// hold. They connect just before the fault, like a subscriber in a retry loop, so the agent may not have observed them.
func startStalledReceivers(s *harness.Scenario, from *cluster.Member) (slot string) {
	s.Helper()
	position := s.SQL(from, "SELECT pg_current_wal_lsn()")
	slot = fmt.Sprintf("feed_%d", cluster.Mono())
	s.SQL(from, "SELECT pg_create_logical_replication_slot('"+slot+"', 'test_decoding')")
	s.WaitProtected(slot)
	s.SQL(from, "DROP TABLE IF EXISTS filler")
	s.SQL(from, "CREATE TABLE filler (line text)")
	for range 10 { // one statement for all 60 MB can exceed the timeout
		s.SQL(from, "INSERT INTO filler SELECT repeat('y', 1000) FROM generate_series(1, 6000)")
	}
	startStalledReceiver(s, from, "archive", "START_REPLICATION PHYSICAL "+position)
	startStalledReceiver(s, from, "subscriber", "START_REPLICATION SLOT "+slot+" LOGICAL 0/0")
	return slot
}

// startStalledReceiver sends a replication command and never reads the response.
func startStalledReceiver(s *harness.Scenario, from *cluster.Member, name, start string) {
	s.Helper()
	conn, err := s.Connect(s.Ctx, from.DSN(), func(c *pgx.ConnConfig) {
		c.RuntimeParams["application_name"], c.RuntimeParams["replication"] = name, "database"
	})
	s.Must(err)
	s.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = conn.Close(ctx) // the connection cannot be closed cleanly while it is streaming
	})
	conn.PgConn().Exec(s.Ctx, start)
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the receiver to fall behind", func(ctx context.Context) (bool, string) {
		behind, err := from.SQL(ctx, "SELECT pg_current_wal_lsn() - sent_lsn > 1000000 FROM pg_stat_replication "+
			"WHERE application_name = '"+name+"'")
		return behind == "t" || behind == "true", fmt.Sprint(behind, err)
	}))
}
