//go:build integration

package integration

import (
	"context"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// readMessages consumes the slot cdc and returns the logical messages in it.
const readMessages = `SELECT coalesce(string_agg(data, ' '), '') FROM pg_logical_slot_get_changes('cdc', NULL, NULL)
	WHERE data LIKE 'message%'`

// addLogicalSlot configures the slot cdc, waits until every standby has a copy, and returns the primary.
func (s *scenario) addLogicalSlot() *cluster.Member {
	s.Helper()
	s.patch(map[string]any{"slots": map[string]any{
		"cdc": map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"},
	}})
	for _, m := range s.Members {
		s.waitValidSlot(m)
	}
	return s.waitStable()
}

// waitValidSlot waits until m has a valid slot cdc and its agent has published that.
func (s *scenario) waitValidSlot(m *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a valid slot on "+m.Name, func(ctx context.Context) (bool, string) {
		n, _ := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc' AND wal_status <> 'lost'")
		key, err := s.Get(ctx, "members/"+m.Name)
		return n == "1" && err == nil && key != "" && !strings.Contains(key, "logical_slot_not_ready"), n + " " + key
	}))
}

// TestSlots_InvalidatedCopy checks that a standby whose copy of a logical slot was invalidated is no candidate until it
// has copied the slot again.
func TestSlots_InvalidatedCopy(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"wal_level": "logical", "wal_keep_size": "16MB"}})
	primary := s.addLogicalSlot()
	standby := s.Others(primary)[0]
	s.ctlSucceeds("pause", "--wait") // delays the repair
	s.sql(primary, "SELECT pg_logical_emit_message(true, 'x', 'unread')")
	s.sql(standby, "ALTER SYSTEM SET max_slot_wal_keep_size = 0")
	s.sql(standby, "SELECT pg_reload_conf()")
	for range 3 {
		s.sql(primary, "SELECT pg_logical_emit_message(true, 'x', 'filler'), pg_switch_wal()")
		s.sql(primary, "CHECKPOINT")
	}
	end := s.sql(primary, "SELECT pg_current_wal_flush_lsn()")
	s.waitQuery(standby, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'", "true")
	s.sql(standby, "CHECKPOINT")
	s.waitSlot(standby, "cdc", "wal_status = 'lost'")
	s.sql(standby, "ALTER SYSTEM RESET max_slot_wal_keep_size")
	s.sql(standby, "SELECT pg_reload_conf()")

	s.waitProblem(standby, "copy of logical replication slot cdc (wal_removed)")
	s.must(s.WaitFor(s.ctx, shortTimeout, standby.Name+" to be degraded", func(ctx context.Context) (bool, string) {
		key, _ := s.Get(ctx, "members/"+standby.Name)
		return strings.Contains(key, "logical_slot_not_ready"), key
	}))
	s.ctlFails("no valid copy", "switchover", "--candidate", standby.Name, "--force")

	s.ctlSucceeds("resume", "--wait")
	s.waitValidSlot(standby)
	s.waitStable()
	s.ctlSucceeds("switchover", "--candidate", standby.Name, "--force")
	if got := s.sql(s.waitStable(), readMessages); !strings.Contains(got, "unread") {
		s.Errorf("the consumer missed a change: %q", got)
	}
}

// TestSlots_ConsumerOfIsolatedPrimary reads a slot on a primary that has a commit which no standby has. From PostgreSQL
// 17 the consumer does not receive it, and continues without that host. With older versions the new leader reports it.
func TestSlots_ConsumerOfIsolatedPrimary(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, Parameters: map[string]any{"wal_level": "logical"}})
	old := s.addLogicalSlot()
	protected := s.sql(old, "SHOW server_version_num") >= "170000"
	if others := s.Others(old); protected {
		s.waitSetting(old, "synchronized_standby_slots", others[0].Name+","+others[1].Name)
	}
	conn, err := s.Connect(s.ctx, old.DSN(), nil)
	s.must(err)
	defer conn.Close(s.ctx)
	_, err = conn.Exec(s.ctx, "SET synchronous_commit = local; SET statement_timeout = '1s'")
	s.must(err)

	s.must(old.Partition(s.ctx, cluster.FromEtcd))
	s.must(old.Partition(s.ctx, cluster.FromMembers))
	_, err = conn.Exec(s.ctx, "SELECT pg_logical_emit_message(true, 'x', 'discarded')")
	s.must(err)
	var got string
	err = conn.QueryRow(s.ctx, readMessages).Scan(&got)
	waited := err != nil && strings.Contains(err.Error(), "statement timeout")
	if waited != protected || strings.Contains(got, "discarded") == protected {
		s.Fatalf("the consumer of the isolated primary got %q, %v", got, err)
	}
	s.must(old.Crash(s.ctx))
	next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.must(old.Heal(s.ctx))

	s.sql(next, "SELECT pg_logical_emit_message(true, 'x', 'kept')")
	if got := s.sql(next, readMessages); !strings.Contains(got, "kept") || strings.Contains(got, "discarded") {
		s.Errorf("the consumer of the new primary got %q", got)
	}
	if protected {
		s.waitSetting(next, "synchronized_standby_slots", s.Others(old, next)[0].Name)
	} else {
		s.waitProblem(next, "may have discarded WAL of "+old.Name)
	}
	s.must(old.PowerOn(s.ctx))
	s.waitStable()
	if others := s.Others(next); protected {
		s.waitSetting(next, "synchronized_standby_slots", others[0].Name+","+others[1].Name)
	} else {
		s.waitProblem(next, "discarded WAL of the former primary")
	}
	if why := next.Why(s.ctx); protected && strings.Contains(why, "logical slots may have received") {
		s.Errorf("a protected slot is reported:\n%s", why)
	}
}
