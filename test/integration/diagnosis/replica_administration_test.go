//go:build integration

package diagnosis

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestReplica_DisruptiveAdministration performs routine database operations that can disrupt replicas.
func TestReplica_DisruptiveAdministration(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{
		"max_standby_streaming_delay": -1, "autovacuum": "off", "hot_standby_feedback": "off", // so that VACUUM conflicts
	}})
	s.Step("failover while a long query blocks replay on every standby", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.SQL(old, "CREATE TABLE stock AS SELECT generate_series(1, 10000) AS item")
		for _, m := range s.Others(old) {
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the table to reach "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM stock")
				return n == "10000", fmt.Sprint(n, err)
			}))
			s.HoldSnapshot(m, "SELECT count(*) FROM stock")
		}
		// The WAL removes rows that are still visible to the open transactions, so replay waits for them.
		s.SQL(old, "DELETE FROM stock")
		s.SQL(old, "VACUUM stock")
		for _, m := range s.Others(old) {
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "replay on "+m.Name+" to wait for the query",
				func(ctx context.Context) (bool, string) {
					wait, err := m.SQL(ctx, "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'")
					return wait == "RecoveryConflictSnapshot", fmt.Sprint(wait, err)
				}))
		}
		s.Must(old.Crash(s.Ctx))
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.Must(old.PowerOn(s.Ctx))
	})
	s.Step("max_connections is raised on the primary first", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.Patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"max_connections": 250}}})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a pending restart on the primary", func(ctx context.Context) (bool, string) {
			out, err := primary.SQL(ctx, "SELECT count(*) FROM pg_settings WHERE pending_restart AND name = 'max_connections'")
			return out == "1", fmt.Sprint(out, err)
		}))
		s.RequestRestart(primary, "POST", nil, http.StatusOK)
		for _, m := range s.Others(primary) {
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, m.Name+" to apply the setting automatically",
				func(ctx context.Context) (bool, string) {
					out, err := m.SQL(ctx, "SELECT current_setting('max_connections') || pg_get_wal_replay_pause_state()")
					return out == "250not paused", fmt.Sprint(out, err)
				}))
		}
	})
	s.Step("reboot after ALTER SYSTEM set a value that prevents startup", func(s *harness.Scenario) {
		m := s.Standby()
		s.SQL(m, "ALTER SYSTEM SET shared_buffers = '7TB'")
		s.Must(m.Crash(s.Ctx))
		s.Must(m.PowerOn(s.Ctx))
		s.WaitStable()
		s.WaitOutput("'7tb'", "list")
	})
	s.Step("a slow disk does not interrupt streaming", suspendWALReceiver)
	s.Step("replay is left paused", func(s *harness.Scenario) {
		m := s.Standby()
		s.SQL(m, "SELECT pg_wal_replay_pause()")
		s.WaitOutput("pg_wal_replay_resume()", "list")
		s.SQL(m, "SELECT pg_wal_replay_resume()")
	})
}
