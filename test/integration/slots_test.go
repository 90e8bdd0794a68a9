//go:build integration

package integration

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestSlots_OfflineStandby checks how a standby catches up, with and without a slot that has retained its WAL.
func TestSlots_OfflineStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"wal_keep_size": "16MB"}})
	s.step("its WAL is still available after a failover", followNewLeaderAfterAbsence)
	s.step("it is cloned after its slot has expired", cloneAfterWALRemoval)
}

func followNewLeaderAfterAbsence(s *scenario) {
	old := s.waitStable()
	offline, next := s.Others(old)[0], s.Others(old)[1]
	for _, m := range []*cluster.Member{old, offline} {
		s.waitSlot(next, m.Name, "NOT active AND restart_lsn IS NOT NULL")
	}
	s.must(offline.Stop(s.ctx)) // the failover needs its etcd member
	s.waitStable()
	at := s.sql(old, "SELECT pg_current_wal_lsn()")
	for range 3 { // PostgreSQL keeps WAL back to the second most recent checkpoint
		s.sql(old, "SELECT pg_logical_emit_message(false, 'x', 'y')")
		s.sql(old, "SELECT pg_switch_wal()")
		s.sql(old, "CHECKPOINT")
		s.waitSlot(next, old.Name, "pg_last_wal_replay_lsn() >= '"+s.sql(old, "SELECT pg_current_wal_lsn()")+"'")
		s.sql(next, "CHECKPOINT")
	}
	s.waitSlot(next, old.Name, "restart_lsn > '"+at+"'") // no WAL is retained for a member that already has it
	s.must(old.Crash(s.ctx))
	s.waitLonePrimary(next)
	s.sql(next, "CHECKPOINT")
	s.must(offline.Start())
	s.must(old.PowerOn(s.ctx))
	s.waitStable()
	for _, m := range []*cluster.Member{old, offline} {
		if m.Reported(cluster.JobStarted("clone")) {
			s.Errorf("%s was recloned\n%s", m.Name, s.Dump(s.ctx))
		}
	}
}

// TestSlots_PermanentPhysical checks that the consumer of a configured physical slot resumes from its position after a
// failover.
func TestSlots_PermanentPhysical(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"wal_keep_size": "16MB", "max_wal_size": "64MB"}})
	dir := t.TempDir()
	s.step("the slot exists on every member and advances with its consumer", func(s *scenario) {
		s.patch(map[string]any{"slots": map[string]any{"archive": map[string]any{"type": "physical"}}})
		primary := s.waitStable()
		for _, m := range s.Members {
			s.waitSlot(m, "archive", "restart_lsn IS NOT NULL")
		}
		stop := s.startArchiver(primary, dir)
		s.sql(primary, "CREATE TABLE archived AS SELECT repeat(i::text, 20) AS text FROM generate_series(1, 300000) AS i")
		at := s.sql(primary, "SELECT pg_current_wal_lsn()")
		s.sql(primary, "SELECT pg_switch_wal()") // the receiver confirms only complete segments
		for _, m := range s.Members {
			s.waitSlot(m, "archive", "restart_lsn >= '"+at+"'")
		}
		stop()
	})
	s.step("the new primary retains the unconsumed WAL", func(s *scenario) {
		primary := s.waitStable()
		for range 8 { // more than PostgreSQL retains without a slot
			s.sql(primary, "CREATE TABLE missed AS SELECT repeat(i::text, 20) AS text FROM generate_series(1, 150000) AS i; DROP TABLE missed")
			s.sql(primary, "SELECT pg_switch_wal()")
		}
		for _, m := range s.Members {
			s.sql(m, "CHECKPOINT")
		}
		s.must(primary.Crash(s.ctx))
		next, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
		s.must(err)
		stop := s.startArchiver(next, dir) // fails if a segment is missing
		at := s.sql(next, "SELECT pg_current_wal_lsn()")
		s.sql(next, "SELECT pg_switch_wal()")
		s.waitSlot(next, "archive", "restart_lsn >= '"+at+"'")
		s.must(primary.PowerOn(s.ctx))
		s.waitStable()
		s.waitSlot(primary, "archive", "restart_lsn >= '"+at+"'")
		stop()
	})
	s.step("the slot is dropped with its configuration and an unmanaged slot is kept", func(s *scenario) {
		primary := s.waitStable()
		s.sql(primary, "SELECT pg_create_physical_replication_slot('unmanaged', true)")
		s.patch(map[string]any{"slots": nil})
		for _, m := range s.Members {
			s.waitSlotDropped(m, "archive")
		}
		s.waitSlot(primary, "unmanaged", "true")
	})
}

// TestSlots_PermanentLogical checks that the consumer of a configured logical slot receives every change across a
// failover.
func TestSlots_PermanentLogical(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"wal_level": "logical"}})
	read := func(from *cluster.Member) string {
		return s.sql(from, "SELECT coalesce(string_agg(data, ' '), '') FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'")
	}
	s.step("the slot is copied to every member and advances with its consumer", func(s *scenario) {
		primary := s.waitStable()
		s.sql(primary, "CREATE TABLE changes (what text)")
		s.patch(map[string]any{"slots": map[string]any{"cdc": map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"}}})
		for _, m := range s.Members {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "the slot on "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'")
				return err == nil && n == "1", fmt.Sprint(n, err)
			}))
		}
		s.waitStable()
		s.sql(primary, "INSERT INTO changes VALUES ('first')")
		if got := read(primary); !strings.Contains(got, "first") {
			s.Errorf("unexpected changes from the slot: %q", got)
		}
		at := s.sql(primary, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'cdc'")
		for _, m := range s.Members {
			s.waitSlot(m, "cdc", "confirmed_flush_lsn >= '"+at+"'")
		}
	})
	s.step("the new primary delivers the unconsumed changes", func(s *scenario) {
		primary := s.waitStable()
		s.sql(primary, "INSERT INTO changes VALUES ('second')")
		for _, m := range s.Others(primary) {
			s.must(s.WaitFor(s.ctx, shortTimeout, "the row on "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM changes")
				return err == nil && n == "2", fmt.Sprint(n, err)
			}))
		}
		s.must(primary.Crash(s.ctx))
		next, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
		s.must(err)
		s.sql(next, "INSERT INTO changes VALUES ('third')")
		if got := read(next); strings.Contains(got, "first") || !strings.Contains(got, "second") ||
			!strings.Contains(got, "third") {
			s.Errorf("unexpected changes from the slot: %q", got)
		}
		s.must(primary.PowerOn(s.ctx))
		s.waitStable()
	})
	s.step("the slot is dropped with its configuration", func(s *scenario) {
		s.patch(map[string]any{"slots": nil})
		for _, m := range s.Members {
			s.waitSlotDropped(m, "cdc")
		}
	})
}

// waitSlot waits until the member has the named slot and the SQL condition holds for it.
func (s *scenario) waitSlot(m *cluster.Member, name, condition string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "slot "+name+" on "+m.Name+": "+condition, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+name+"' AND "+condition)
		has, _ := m.SQL(ctx, "SELECT string_agg(slot_name || ' ' || coalesce(restart_lsn::text, '-'), ', ') FROM pg_replication_slots")
		return err == nil && n == "1", fmt.Sprint(has, err)
	}))
}

func (s *scenario) waitSlotDropped(m *cluster.Member, name string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to drop slot "+name, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+name+"'")
		return n == "0", fmt.Sprint(n, err)
	}))
}

// startArchiver runs pg_receivewal with the slot "archive", writing to dir, until stop is called.
func (s *scenario) startArchiver(from *cluster.Member, dir string) (stop func()) {
	s.Helper()
	cmd := exec.CommandContext(s.ctx, filepath.Join(postgresBin, "pg_receivewal"), "--no-loop", "--slot", "archive",
		"--status-interval", "1", // the slot advances only with a status message, by default every 10 s
		"-D", dir, "-d", from.ReplicationDSN("archive"))
	s.must(cmd.Start())
	stop = func() { _ = cmd.Process.Kill(); _ = cmd.Wait() } // the only expected error is the kill itself
	s.Cleanup(stop)
	s.waitSlot(from, "archive", "active")
	return stop
}
