//go:build integration

package replication

import (
	"context"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// readMessages consumes the slot cdc and returns the logical messages in it.
const readMessages = `SELECT coalesce(string_agg(data, ' '), '') FROM pg_logical_slot_get_changes('cdc', NULL, NULL)
	WHERE data LIKE 'message%'`

// addLogicalSlot configures the slot cdc, waits until every standby has a copy, and returns the primary.
func addLogicalSlot(s *harness.Scenario) *cluster.Member {
	s.Helper()
	s.Patch(map[string]any{"slots": map[string]any{
		"cdc": map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"},
	}})
	for _, m := range s.Members {
		waitValidSlot(s, m)
	}
	return s.WaitStable()
}

// waitValidSlot waits until m has a valid slot cdc and its agent has published that.
func waitValidSlot(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a valid slot on "+m.Name, func(ctx context.Context) (bool, string) {
		n, _ := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc' AND wal_status <> 'lost'")
		key, err := s.Get(ctx, "members/"+m.Name)
		return n == "1" && err == nil && key != "" && !strings.Contains(key, "logical_slot_not_ready"), n + " " + key
	}))
}

// TestSlots_InvalidatedCopy checks that a standby whose copy of a logical slot was invalidated is no candidate until it
// has copied the slot again.
func TestSlots_InvalidatedCopy(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"wal_level": "logical", "wal_keep_size": "16MB"}})
	primary := addLogicalSlot(s)
	standby := s.Others(primary)[0]
	s.CtlSucceeds("pause", "--wait") // delays the repair
	s.SQL(primary, "SELECT pg_logical_emit_message(true, 'x', 'unread')")
	s.SQL(standby, "ALTER SYSTEM SET max_slot_wal_keep_size = 0")
	s.SQL(standby, "SELECT pg_reload_conf()")
	for range 3 {
		s.SQL(primary, "SELECT pg_logical_emit_message(true, 'x', 'filler'), pg_switch_wal()")
		s.SQL(primary, "CHECKPOINT")
	}
	end := s.SQL(primary, "SELECT pg_current_wal_flush_lsn()")
	s.WaitQuery(standby, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'", "true")
	s.SQL(standby, "CHECKPOINT")
	s.WaitSlot(standby, "cdc", "wal_status = 'lost'")
	s.SQL(standby, "ALTER SYSTEM RESET max_slot_wal_keep_size")
	s.SQL(standby, "SELECT pg_reload_conf()")

	s.WaitProblem(standby, "copy of logical replication slot cdc (wal_removed)")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, standby.Name+" to be degraded", func(ctx context.Context) (bool, string) {
		key, _ := s.Get(ctx, "members/"+standby.Name)
		return strings.Contains(key, "logical_slot_not_ready"), key
	}))
	s.CtlFails("no valid copy", "switchover", "--candidate", standby.Name, "--force")

	s.CtlSucceeds("resume", "--wait")
	waitValidSlot(s, standby)
	s.WaitStable()
	s.CtlSucceeds("switchover", "--candidate", standby.Name, "--force")
	if got := s.SQL(s.WaitStable(), readMessages); !strings.Contains(got, "unread") {
		s.Errorf("UNSAFE: the consumer missed a change: %q", got)
	}
}

// TestSlots_ConsumerOfIsolatedPrimary reads a slot on a primary that has a commit which no standby has. From PostgreSQL
// 17 the consumer does not receive it, and continues without that host. With older versions the new leader reports it.
func TestSlots_ConsumerOfIsolatedPrimary(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, Parameters: map[string]any{"wal_level": "logical"}})
	old := addLogicalSlot(s)
	protected := s.SQL(old, "SHOW server_version_num") >= "170000"
	if others := s.Others(old); protected {
		s.WaitSetting(old, "synchronized_standby_slots", others[0].Name+","+others[1].Name)
	}
	conn, err := s.Connect(s.Ctx, old.DSN(), nil)
	s.Must(err)
	defer conn.Close(s.Ctx)
	_, err = conn.Exec(s.Ctx, "SET synchronous_commit = local; SET statement_timeout = '1s'")
	s.Must(err)

	s.Must(old.Partition(s.Ctx, cluster.FromEtcd))
	s.Must(old.Partition(s.Ctx, cluster.FromMembers))
	_, err = conn.Exec(s.Ctx, "SELECT pg_logical_emit_message(true, 'x', 'discarded')")
	s.Must(err)
	var got string
	err = conn.QueryRow(s.Ctx, readMessages).Scan(&got)
	waited := err != nil && strings.Contains(err.Error(), "statement timeout")
	if waited != protected || strings.Contains(got, "discarded") == protected {
		s.Fatalf("the consumer of the isolated primary got %q, %v", got, err)
	}
	s.Must(old.Crash(s.Ctx))
	next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.Must(old.Heal(s.Ctx))

	s.SQL(next, "SELECT pg_logical_emit_message(true, 'x', 'kept')")
	if got := s.SQL(next, readMessages); !strings.Contains(got, "kept") || strings.Contains(got, "discarded") {
		s.Errorf("the consumer of the new primary got %q", got)
	}
	if protected {
		s.WaitSetting(next, "synchronized_standby_slots", s.Others(old, next)[0].Name)
	} else {
		s.WaitProblem(next, "may have discarded WAL of "+old.Name)
	}
	s.Must(old.PowerOn(s.Ctx))
	s.WaitStable()
	if others := s.Others(next); protected {
		s.WaitSetting(next, "synchronized_standby_slots", others[0].Name+","+others[1].Name)
	} else {
		s.WaitProblem(next, "discarded WAL of the former primary")
	}
	if why := next.Why(s.Ctx); protected && strings.Contains(why, "logical slots may have received") {
		s.Errorf("a protected slot is reported:\n%s", why)
	}
}
