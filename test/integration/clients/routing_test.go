//go:build integration

package clients

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRouting_KeepsSessions runs the shipped HAProxy configuration through events that clients should not notice.
func TestRouting_KeepsSessions(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.Step("late check", func(s *harness.Scenario) {
		primary := s.WaitStable()
		conn := s.ProxySession(s.Proxy.PrimaryAddress(), primary)
		s.Must(primary.Freeze(s.Ctx, cluster.Agent))
		waitProxy(s, "primary", primary, "check_status", "L7TOUT")
		s.Must(s.Holds(s.Ctx, 1500*time.Millisecond, "the session works", func(ctx context.Context) (bool, string) {
			_, err := conn.Exec(ctx, "SELECT txid_current()")
			return err == nil, fmt.Sprint(err)
		}))
		waitProxy(s, "primary", primary, "status", "DOWN")
		s.Must(primary.Thaw(s.Ctx))
		waitProxy(s, "primary", primary, "status", "UP")
		s.Must(conn.Ping(s.Ctx))
	})
	s.Step("weight follows lag", func(s *harness.Scenario) {
		primary := s.WaitStable()
		standby := s.Others(primary)[0]
		run := func(m *cluster.Member, statement string) {
			_, err := m.SQLOnce(s.Ctx, statement)
			s.Must(err)
		}
		run(standby, "SELECT pg_wal_replay_pause()")
		run(primary, "SELECT pg_logical_emit_message(true, 'lag', repeat('x', 20 * 1024 * 1024))")
		waitProxy(s, "replicas", standby, "weight", "1")
		run(standby, "SELECT pg_wal_replay_resume()")
		waitProxy(s, "replicas", standby, "weight", "100")
	})
	s.Step("replica is drained", func(s *harness.Scenario) {
		standbys := s.Others(s.WaitStable())
		m, before := standbys[0], standbys[0].PostmasterPID()
		waitProxy(s, "replicas", standbys[1], "status", "UP")
		conn := s.ProxySession(s.Proxy.ReplicaAddress(), m)
		done := s.StartPghactl("restart", m.Name, "--force")
		waitProxy(s, "replicas", m, "status", "NOLB")
		s.Must(conn.Ping(s.Ctx))
		s.Must(conn.Close(s.Ctx))
		for len(done) == 0 {
			reader, _ := s.ConnectOnce(s.Proxy.ReplicaAddress())
			s.Must(reader.Close(s.Ctx))
		}
		s.Must(<-done)
		if m.PostmasterPID() == before {
			s.Error("the standby was not restarted")
		}
		waitProxy(s, "replicas", m, "status", "UP")
	})
	s.Step("switchover", func(s *harness.Scenario) {
		old := s.WaitStable()
		next := s.Others(old)[0]
		reader := s.ProxySession(s.Proxy.ReplicaAddress(), next)
		done := s.StartPghactl("switchover", "--candidate", next.Name, "--force")
		s.Must(s.WaitEvent(s.Ctx, old, harness.ShortTimeout, cluster.Rule("switchover.hand_over"))) // one late check has the same status
		waitProxy(s, "primary", old, "status", "NOLB", "DOWN")
		if _, server := s.ConnectOnce(s.Proxy.PrimaryAddress()); server != next.PG() {
			s.Errorf("a connection during the switchover reached %s, want %s", server, next.PG())
		}
		s.Must(<-done)
		waitProxy(s, "replicas", next, "status", "NOLB", "DOWN")
		s.Must(s.Holds(s.Ctx, 1500*time.Millisecond, "the read session works", func(ctx context.Context) (bool, string) {
			err := reader.Ping(ctx)
			return err == nil, fmt.Sprint(err)
		}))
		waitProxy(s, "replicas", old, "status", "UP")
	})
	s.Step("only a lost host loses its sessions", freezeHostWithSession)
}

// A frozen host still acknowledges packets, so only HAProxy can end its sessions.
func freezeHostWithSession(s *harness.Scenario) {
	old := s.WaitStable()
	conn := s.ProxySession(s.Proxy.PrimaryAddress(), old)
	s.Must(old.Freeze(s.Ctx, cluster.Node))
	ctx, cancel := context.WithTimeout(s.Ctx, harness.PromoteTimeout)
	defer cancel()
	if err := conn.Ping(ctx); err == nil || ctx.Err() != nil {
		s.Fatalf("the session was not closed: %v", err)
	}
	if _, server := s.ConnectOnce(s.Proxy.PrimaryAddress()); server == old.PG() || !old.Frozen() {
		s.Errorf("the next connection reached %s; the old primary is frozen: %t", server, old.Frozen())
	}
}

// waitProxy waits until a column of HAProxy's statistics has one of the values.
func waitProxy(s *harness.Scenario, backend string, m *cluster.Member, column string, values ...string) {
	s.Helper()
	what := fmt.Sprintf("%s of %s/%s to be %s", column, backend, m.Name, strings.Join(values, " or "))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, what, func(context.Context) (bool, string) {
		got := strings.TrimPrefix(s.Proxy.Stat(backend, m.Name, column), "* ") // marks a running check
		return slices.Contains(values, got), got
	}))
}
