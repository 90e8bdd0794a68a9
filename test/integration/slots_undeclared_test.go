//go:build integration

package integration

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// waitProtected waits until every standby has published a ready copy of each slot, and returns the primary.
func (s *scenario) waitProtected(slots ...string) *cluster.Member {
	s.Helper()
	primary := s.waitStable()
	s.must(s.WaitFor(s.ctx, 2*recoveryTimeout, "copies of "+strings.Join(slots, ", "), func(ctx context.Context) (bool, string) {
		for _, m := range s.Others(primary) {
			key, _ := s.Get(ctx, "members/"+m.Name)
			for _, slot := range slots {
				if !strings.Contains(key, slot+"@") || strings.Contains(key, "logical_slot_not_ready") {
					return false, key + "\n" + m.Why(ctx)
				}
			}
		}
		return true, ""
	}))
	s.waitVoters(2)
	return s.waitStable()
}

// TestSlots_Undeclared follows logical slots that are created and dropped with SQL, and have no running consumer.
func TestSlots_Undeclared(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	create := func(s *scenario, m *cluster.Member, name, plugin string) {
		s.Helper()
		s.sql(m, fmt.Sprintf("SELECT pg_create_logical_replication_slot('%s', '%s')", name, plugin))
	}
	s.step("a switchover is refused until the slot is copied, which blocks no commit", func(s *scenario) {
		primary := s.waitStable()
		w := s.startWriter(cluster.WriterOptions{})
		s.ctlSucceeds("pause", "--wait") // delays the copies
		create(s, primary, "cdc", "test_decoding")
		s.sql(primary, "SELECT pg_logical_emit_message(true, 'x', 'unread')")
		s.ctlFails("no valid copy", "switchover", "--candidate", s.Others(primary)[0].Name, "--force")
		s.waitOutput("slot cdc is not protected yet", "list")
		s.ctlSucceeds("resume", "--wait")
		s.waitProtected("cdc")
		if primary.Reported(cluster.Problem("commits_blocked")) {
			s.Errorf("the copies blocked commits\n%s", s.Dump(s.ctx))
		}
		s.verify(noLoss, 0, w, nil)
		s.ctlSucceeds("switchover", "--force")
		if got := s.sql(s.waitProtected("cdc"), readMessages); !strings.Contains(got, "unread") {
			s.Errorf("the consumer missed a change: %q", got)
		}
	})
	s.step("a name that is used again leaves no stale copy", func(s *scenario) {
		primary := s.waitProtected("cdc")
		s.sql(primary, "SELECT pg_drop_replication_slot('cdc'), pg_create_logical_replication_slot('cdc', 'pgoutput')")
		for _, m := range s.Members {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "the new slot on "+m.Name, func(ctx context.Context) (bool, string) {
				plugin, _ := m.SQL(ctx, "SELECT plugin FROM pg_replication_slots WHERE slot_name = 'cdc'")
				return plugin == "pgoutput", plugin
			}))
		}
	})
	s.step("a dropped slot disappears from a former primary that was down", func(s *scenario) {
		old := s.waitProtected("cdc")
		s.must(old.Stop(s.ctx))
		next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.sql(next, "SELECT pg_drop_replication_slot('cdc')")
		s.waitSlotDropped(s.Others(old, next)[0], "cdc")
		s.must(old.Start())
		s.waitSlotDropped(old, "cdc")
	})
	s.step("DROP DATABASE drops the copies", func(s *scenario) {
		primary := s.waitStable()
		s.sql(primary, "CREATE DATABASE shop")
		_, err := pgtest.Query(s.ctx, strings.Replace(primary.DSN(), "/postgres?", "/shop?", 1),
			"SELECT pg_create_logical_replication_slot('orders', 'pgoutput')")
		s.must(err)
		s.waitProtected("orders")
		s.sql(primary, "DROP DATABASE shop")
		for _, m := range s.Members {
			s.waitSlotDropped(m, "orders")
		}
	})
	s.step("a lost slot is a loss in the history, although it was created again", func(s *scenario) {
		old := s.waitStable()
		s.ctlSucceeds("pause", "--wait")
		create(s, old, "lost", "test_decoding")
		s.waitOutput("slot lost is not protected yet", "list")
		s.ctlSucceeds("failover", "--candidate", s.Others(old)[0].Name, "--force")
		next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		create(s, next, "lost", "test_decoding")
		s.waitOutput("data loss: logical slot lost", "history")
		s.ctlSucceeds("resume", "--wait")
	})
	s.step("the former primary reports a slot that it never published", func(s *scenario) {
		old := s.waitProtected("lost")
		s.must(old.Freeze(s.ctx, cluster.Agent))
		create(s, old, "late", "test_decoding")
		s.must(old.Crash(s.ctx))
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.must(old.PowerOn(s.ctx))
		s.waitStable()
		s.waitOutput("data loss: logical slot late", "history")
	})
}

// TestSubscription_WaitsForStandbys checks that a cluster which subscribes confirms no row that its standbys lack.
func TestSubscription_WaitsForStandbys(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary, publisher := s.waitStable(), pgtest.Start(t, "wal_level=logical")
	publisher.SQL(t, "CREATE TABLE feed (id int PRIMARY KEY); CREATE PUBLICATION feed FOR TABLE feed")
	s.sql(primary, "CREATE TABLE feed (id int PRIMARY KEY)")
	s.sql(primary, "CREATE SUBSCRIPTION feed CONNECTION '"+publisher.DSN()+"' PUBLICATION feed WITH (copy_data = false)")
	s.waitQuery(primary, "SELECT subsynccommit FROM pg_subscription", "on")
	s.waitVoters(2)
	for _, m := range s.Others(primary) {
		s.must(m.Freeze(s.ctx, cluster.Server))
	}
	publisher.SQL(t, "INSERT INTO feed VALUES (1)")
	s.waitQuery(primary, "SELECT count(*) FROM pg_stat_activity JOIN pg_stat_subscription USING (pid) "+
		"WHERE wait_event = 'SyncRep'", "1")
	s.must(primary.Crash(s.ctx))
	for _, m := range s.Others(primary) {
		s.must(m.Thaw(s.ctx))
	}
	next, err := s.WaitPrimary(s.ctx, recoveryTimeout, primary)
	s.must(err)
	s.waitQuery(next, "SELECT count(*) FROM feed", "1")
}
