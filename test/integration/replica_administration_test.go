//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestReplica_DisruptiveAdministration performs routine database operations that can disrupt replicas.
func TestReplica_DisruptiveAdministration(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{
		"max_standby_streaming_delay": -1, "autovacuum": "off", "hot_standby_feedback": "off", // so that VACUUM conflicts
	}})
	s.step("failover while a long query blocks replay on every standby", func(s *scenario) {
		old := s.waitStable()
		s.sql(old, "CREATE TABLE stock AS SELECT generate_series(1, 10000) AS item")
		for _, m := range s.Others(old) {
			s.must(s.WaitFor(s.ctx, shortTimeout, "the table to reach "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM stock")
				return n == "10000", fmt.Sprint(n, err)
			}))
			s.holdSnapshot(m, "SELECT count(*) FROM stock")
		}
		// The WAL removes rows that are still visible to the open transactions, so replay waits for them.
		s.sql(old, "DELETE FROM stock")
		s.sql(old, "VACUUM stock")
		for _, m := range s.Others(old) {
			s.must(s.WaitFor(s.ctx, shortTimeout, "replay on "+m.Name+" to wait for the query",
				func(ctx context.Context) (bool, string) {
					wait, err := m.SQL(ctx, "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'")
					return wait == "RecoveryConflictSnapshot", fmt.Sprint(wait, err)
				}))
		}
		s.must(old.Crash(s.ctx))
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.must(old.PowerOn(s.ctx))
	})
	s.step("max_connections is raised on the primary first", func(s *scenario) {
		primary := s.waitStable()
		s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"max_connections": 250}}})
		s.must(s.WaitFor(s.ctx, shortTimeout, "a pending restart on the primary", func(ctx context.Context) (bool, string) {
			out, err := primary.SQL(ctx, "SELECT count(*) FROM pg_settings WHERE pending_restart AND name = 'max_connections'")
			return out == "1", fmt.Sprint(out, err)
		}))
		s.requestRestart(primary, "POST", nil, http.StatusOK)
		for _, m := range s.Others(primary) {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to apply the setting automatically",
				func(ctx context.Context) (bool, string) {
					out, err := m.SQL(ctx, "SELECT current_setting('max_connections') || pg_get_wal_replay_pause_state()")
					return out == "250not paused", fmt.Sprint(out, err)
				}))
		}
	})
	s.step("reboot after ALTER SYSTEM set a value that prevents startup", func(s *scenario) {
		m := s.standby()
		s.sql(m, "ALTER SYSTEM SET shared_buffers = '7TB'")
		s.must(m.Crash(s.ctx))
		s.must(m.PowerOn(s.ctx))
		s.waitStable()
		s.waitOutput("'7tb'", "list")
	})
	s.step("a slow disk does not interrupt streaming", suspendWALReceiver)
	s.step("replay is left paused", func(s *scenario) {
		m := s.standby()
		s.sql(m, "SELECT pg_wal_replay_pause()")
		s.waitOutput("pg_wal_replay_resume()", "list")
		s.sql(m, "SELECT pg_wal_replay_resume()")
	})
}

// sql runs a statement on a member and returns the result. An error fails the test.
func (s *scenario) sql(m *cluster.Member, statement string) string {
	s.Helper()
	out, err := m.SQLOnce(s.ctx, statement)
	s.must(err)
	return out
}

// holdSnapshot runs query in a repeatable read transaction that stays open until the test ends.
func (s *scenario) holdSnapshot(m *cluster.Member, query string) {
	s.Helper()
	conn, err := s.Connect(s.ctx, m.DSN(), nil)
	s.must(err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) }) // the server may already have closed the connection
	for _, q := range []string{"BEGIN ISOLATION LEVEL REPEATABLE READ", query} {
		_, err := conn.Exec(s.ctx, q)
		s.must(err)
	}
}
