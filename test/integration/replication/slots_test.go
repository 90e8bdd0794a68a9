//go:build integration

package replication

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestSlots_OfflineStandby checks how a standby catches up, with and without a slot that has retained its WAL.
func TestSlots_OfflineStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"wal_keep_size": "16MB"}})
	s.Step("its WAL is still available after a failover", followNewLeaderAfterAbsence)
	s.Step("it is cloned after its slot has expired", cloneAfterWALRemoval)
}

func followNewLeaderAfterAbsence(s *harness.Scenario) {
	old := s.WaitStable()
	offline, next := s.Others(old)[0], s.Others(old)[1]
	for _, m := range []*cluster.Member{old, offline} {
		s.WaitSlot(next, m.Name, "NOT active AND restart_lsn IS NOT NULL")
	}
	s.Must(offline.Stop(s.Ctx)) // the failover needs its etcd member
	s.WaitStable()
	at := s.SQL(old, "SELECT pg_current_wal_lsn()")
	for range 3 { // PostgreSQL keeps WAL back to the second most recent checkpoint
		s.SQL(old, "SELECT pg_logical_emit_message(false, 'x', 'y')")
		s.SQL(old, "SELECT pg_switch_wal()")
		s.SQL(old, "CHECKPOINT")
		s.WaitSlot(next, old.Name, "pg_last_wal_replay_lsn() >= '"+s.SQL(old, "SELECT pg_current_wal_lsn()")+"'")
		s.SQL(next, "CHECKPOINT")
	}
	s.WaitSlot(next, old.Name, "restart_lsn > '"+at+"'") // no WAL is retained for a member that already has it
	s.Must(old.Crash(s.Ctx))
	s.WaitLonePrimary(next)
	s.SQL(next, "CHECKPOINT")
	s.Must(offline.Start())
	s.Must(old.PowerOn(s.Ctx))
	s.WaitStable()
	for _, m := range []*cluster.Member{old, offline} {
		if m.Reported(cluster.JobStarted("clone")) {
			s.Errorf("%s was recloned\n%s", m.Name, s.Dump(s.Ctx))
		}
	}
}

// TestSlots_PermanentPhysical checks that the consumer of a configured physical slot resumes from its position after a
// failover.
func TestSlots_PermanentPhysical(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"wal_keep_size": "16MB", "max_wal_size": "64MB"}})
	dir := t.TempDir()
	s.Step("the slot exists on every member and advances with its consumer", func(s *harness.Scenario) {
		s.Patch(map[string]any{"slots": map[string]any{"archive": map[string]any{"type": "physical"}}})
		primary := s.WaitStable()
		for _, m := range s.Members {
			s.WaitSlot(m, "archive", "restart_lsn IS NOT NULL")
		}
		stop := startArchiver(s, primary, dir)
		s.SQL(primary, "CREATE TABLE archived AS SELECT repeat(i::text, 20) AS text FROM generate_series(1, 300000) AS i")
		at := s.SQL(primary, "SELECT pg_current_wal_lsn()")
		s.SQL(primary, "SELECT pg_switch_wal()") // the receiver confirms only complete segments
		for _, m := range s.Members {
			s.WaitSlot(m, "archive", "restart_lsn >= '"+at+"'")
		}
		stop()
	})
	s.Step("the new primary retains the unconsumed WAL", func(s *harness.Scenario) {
		primary := s.WaitStable()
		for range 8 { // more than PostgreSQL retains without a slot
			s.SQL(primary, "CREATE TABLE missed AS SELECT repeat(i::text, 20) AS text FROM generate_series(1, 150000) AS i; DROP TABLE missed")
			s.SQL(primary, "SELECT pg_switch_wal()")
		}
		for _, m := range s.Members {
			s.SQL(m, "CHECKPOINT")
		}
		s.Must(primary.Crash(s.Ctx))
		next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
		s.Must(err)
		stop := startArchiver(s, next, dir) // fails if a segment is missing
		at := s.SQL(next, "SELECT pg_current_wal_lsn()")
		s.SQL(next, "SELECT pg_switch_wal()")
		s.WaitSlot(next, "archive", "restart_lsn >= '"+at+"'")
		s.Must(primary.PowerOn(s.Ctx))
		s.WaitStable()
		s.WaitSlot(primary, "archive", "restart_lsn >= '"+at+"'")
		stop()
	})
	s.Step("the slot is dropped with its configuration and an unmanaged slot is kept", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.SQL(primary, "SELECT pg_create_physical_replication_slot('unmanaged', true)")
		s.Patch(map[string]any{"slots": nil})
		for _, m := range s.Members {
			waitSlotDropped(s, m, "archive")
		}
		s.WaitSlot(primary, "unmanaged", "true")
	})
}

// TestSlots_PermanentLogical checks that the consumer of a configured logical slot receives every change across a
// failover.
func TestSlots_PermanentLogical(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"wal_level": "logical"}})
	read := func(from *cluster.Member) string {
		return s.SQL(from, "SELECT coalesce(string_agg(data, ' '), '') FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'")
	}
	s.Step("the slot is copied to every member and advances with its consumer", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.SQL(primary, "CREATE TABLE changes (what text)")
		s.Patch(map[string]any{"slots": map[string]any{"cdc": map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"}}})
		for _, m := range s.Members {
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the slot on "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'")
				return err == nil && n == "1", fmt.Sprint(n, err)
			}))
		}
		s.WaitStable()
		s.SQL(primary, "INSERT INTO changes VALUES ('first')")
		if got := read(primary); !strings.Contains(got, "first") {
			s.Errorf("unexpected changes from the slot: %q", got)
		}
		at := s.SQL(primary, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'cdc'")
		for _, m := range s.Members {
			s.WaitSlot(m, "cdc", "confirmed_flush_lsn >= '"+at+"'")
		}
	})
	s.Step("the new primary delivers the unconsumed changes", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.SQL(primary, "INSERT INTO changes VALUES ('second')")
		for _, m := range s.Others(primary) {
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the row on "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM changes")
				return err == nil && n == "2", fmt.Sprint(n, err)
			}))
		}
		s.Must(primary.Crash(s.Ctx))
		next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
		s.Must(err)
		s.SQL(next, "INSERT INTO changes VALUES ('third')")
		if got := read(next); strings.Contains(got, "first") || !strings.Contains(got, "second") ||
			!strings.Contains(got, "third") {
			s.Errorf("unexpected changes from the slot: %q", got)
		}
		s.Must(primary.PowerOn(s.Ctx))
		s.WaitStable()
	})
	s.Step("the slot is dropped with its configuration", func(s *harness.Scenario) {
		s.Patch(map[string]any{"slots": nil})
		for _, m := range s.Members {
			waitSlotDropped(s, m, "cdc")
		}
	})
}

func waitSlotDropped(s *harness.Scenario, m *cluster.Member, name string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, m.Name+" to drop slot "+name, func(ctx context.Context) (bool, string) {
		n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+name+"'")
		return n == "0", fmt.Sprint(n, err)
	}))
}

// startArchiver runs pg_receivewal with the slot "archive", writing to dir, until stop is called.
func startArchiver(s *harness.Scenario, from *cluster.Member, dir string) (stop func()) {
	s.Helper()
	cmd := exec.CommandContext(s.Ctx, filepath.Join(harness.PostgresBin, "pg_receivewal"), "--no-loop", "--slot", "archive",
		"--status-interval", "1", // the slot advances only with a status message, by default every 10 s
		"-D", dir, "-d", from.ReplicationDSN("archive"))
	s.Must(cmd.Start())
	stop = func() { _ = cmd.Process.Kill(); _ = cmd.Wait() } // the only expected error is the kill itself
	s.Cleanup(stop)
	s.WaitSlot(from, "archive", "active")
	return stop
}
