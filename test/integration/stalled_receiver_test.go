//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
)

// TestShutdown_StalledWALReceivers checks that a stalled WAL archiver host or logical subscriber does not delay a
// handover, although PostgreSQL waits for both during shutdown.
func TestShutdown_StalledWALReceivers(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"wal_level": "logical"}})
	for name, handOver := range map[string]func(*cluster.Member){
		"switchover": func(old *cluster.Member) {
			s.post("/switchover", map[string]any{"leader": old.Name}, 200, "witched over")
		},
		"the leader's agent is stopped": func(old *cluster.Member) { s.must(old.Stop(s.ctx)) },
	} {
		s.step(name, func(s *scenario) {
			old := s.waitStable()
			w := s.startWriter(cluster.WriterOptions{})
			slot := s.startStalledReceivers(old)
			fault := cluster.Mono()
			handOver(old)
			successor, err := s.WaitPrimary(s.ctx, recoveryTimeout, old)
			s.must(err)
			s.sql(successor, "SELECT pg_drop_replication_slot('"+slot+"')") // it has survived
			s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
			s.checkShortOutage(w, fault)
			if !old.Running() {
				s.must(old.Start())
			}
			s.verify(noLoss, fault, w, nil)
		})
	}
}

// startStalledReceivers starts a physical and a logical receiver that request more WAL than the socket buffers can
// hold. They connect just before the fault, like a subscriber in a retry loop, so the agent may not have observed them.
func (s *scenario) startStalledReceivers(from *cluster.Member) (slot string) {
	s.Helper()
	position := s.sql(from, "SELECT pg_current_wal_lsn()")
	slot = fmt.Sprintf("feed_%d", cluster.Mono())
	s.sql(from, "SELECT pg_create_logical_replication_slot('"+slot+"', 'test_decoding')")
	s.waitProtected(slot)
	s.sql(from, "DROP TABLE IF EXISTS filler")
	s.sql(from, "CREATE TABLE filler (line text)")
	for range 10 { // one statement for all 60 MB can exceed the timeout
		s.sql(from, "INSERT INTO filler SELECT repeat('y', 1000) FROM generate_series(1, 6000)")
	}
	s.startStalledReceiver(from, "archive", "START_REPLICATION PHYSICAL "+position)
	s.startStalledReceiver(from, "subscriber", "START_REPLICATION SLOT "+slot+" LOGICAL 0/0")
	return slot
}

// startStalledReceiver sends a replication command and never reads the response.
func (s *scenario) startStalledReceiver(from *cluster.Member, name, start string) {
	s.Helper()
	conn, err := s.Connect(s.ctx, from.DSN(), func(c *pgx.ConnConfig) {
		c.RuntimeParams["application_name"], c.RuntimeParams["replication"] = name, "database"
	})
	s.must(err)
	s.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = conn.Close(ctx) // the connection cannot be closed cleanly while it is streaming
	})
	conn.PgConn().Exec(s.ctx, start)
	s.must(s.WaitFor(s.ctx, shortTimeout, "the receiver to fall behind", func(ctx context.Context) (bool, string) {
		behind, err := from.SQL(ctx, "SELECT pg_current_wal_lsn() - sent_lsn > 1000000 FROM pg_stat_replication "+
			"WHERE application_name = '"+name+"'")
		return behind == "t" || behind == "true", fmt.Sprint(behind, err)
	}))
}
