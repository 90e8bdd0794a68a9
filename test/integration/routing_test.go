//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
)

// TestRouting_KeepsSessions runs the shipped HAProxy configuration through events that clients should not notice.
func TestRouting_KeepsSessions(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.step("late check", func(s *scenario) {
		primary := s.waitStable()
		conn := s.proxySession(s.Proxy.PrimaryAddress(), primary)
		s.must(primary.Freeze(s.ctx, cluster.Agent))
		s.waitProxy("primary", primary, "check_status", "L7TOUT")
		s.must(s.Holds(s.ctx, 1500*time.Millisecond, "the session works", func(ctx context.Context) (bool, string) {
			_, err := conn.Exec(ctx, "SELECT txid_current()")
			return err == nil, fmt.Sprint(err)
		}))
		s.waitProxy("primary", primary, "status", "DOWN")
		s.must(primary.Thaw(s.ctx))
		s.waitProxy("primary", primary, "status", "UP")
		s.must(conn.Ping(s.ctx))
	})
	s.step("weight follows lag", func(s *scenario) {
		primary := s.waitStable()
		standby := s.Others(primary)[0]
		run := func(m *cluster.Member, statement string) {
			_, err := m.SQLOnce(s.ctx, statement)
			s.must(err)
		}
		run(standby, "SELECT pg_wal_replay_pause()")
		run(primary, "SELECT pg_logical_emit_message(true, 'lag', repeat('x', 20 * 1024 * 1024))")
		s.waitProxy("replicas", standby, "weight", "1")
		run(standby, "SELECT pg_wal_replay_resume()")
		s.waitProxy("replicas", standby, "weight", "100")
	})
	s.step("replica is drained", func(s *scenario) {
		standbys := s.Others(s.waitStable())
		m, before := standbys[0], standbys[0].PostmasterPID()
		s.waitProxy("replicas", standbys[1], "status", "UP")
		conn := s.proxySession(s.Proxy.ReplicaAddress(), m)
		done := s.startPghactl("restart", m.Name, "--force")
		s.waitProxy("replicas", m, "status", "NOLB")
		s.must(conn.Ping(s.ctx))
		s.must(conn.Close(s.ctx))
		for len(done) == 0 {
			reader, _ := s.connectOnce(s.Proxy.ReplicaAddress())
			s.must(reader.Close(s.ctx))
		}
		s.must(<-done)
		if m.PostmasterPID() == before {
			s.Error("the standby was not restarted")
		}
		s.waitProxy("replicas", m, "status", "UP")
	})
	s.step("switchover", func(s *scenario) {
		old := s.waitStable()
		next := s.Others(old)[0]
		reader := s.proxySession(s.Proxy.ReplicaAddress(), next)
		done := s.startPghactl("switchover", "--candidate", next.Name, "--force")
		s.must(s.WaitEvent(s.ctx, old, shortTimeout, cluster.Rule("switchover.hand_over"))) // one late check has the same status
		s.waitProxy("primary", old, "status", "NOLB", "DOWN")
		if _, server := s.connectOnce(s.Proxy.PrimaryAddress()); server != next.PG() {
			s.Errorf("a connection during the switchover reached %s, want %s", server, next.PG())
		}
		s.must(<-done)
		s.waitProxy("replicas", next, "status", "NOLB", "DOWN")
		s.must(s.Holds(s.ctx, 1500*time.Millisecond, "the read session works", func(ctx context.Context) (bool, string) {
			err := reader.Ping(ctx)
			return err == nil, fmt.Sprint(err)
		}))
		s.waitProxy("replicas", old, "status", "UP")
	})
	s.step("only a lost host loses its sessions", freezeHostWithSession)
}

// A frozen host still acknowledges packets, so only HAProxy can end its sessions.
func freezeHostWithSession(s *scenario) {
	old := s.waitStable()
	conn := s.proxySession(s.Proxy.PrimaryAddress(), old)
	s.must(old.Freeze(s.ctx, cluster.Node))
	ctx, cancel := context.WithTimeout(s.ctx, promoteTimeout)
	defer cancel()
	if err := conn.Ping(ctx); err == nil || ctx.Err() != nil {
		s.Fatalf("the session was not closed: %v", err)
	}
	if _, server := s.connectOnce(s.Proxy.PrimaryAddress()); server == old.PG() || !old.Frozen() {
		s.Errorf("the next connection reached %s; the old primary is frozen: %t", server, old.Frozen())
	}
}

// waitProxy waits until a column of HAProxy's statistics has one of the values.
func (s *scenario) waitProxy(backend string, m *cluster.Member, column string, values ...string) {
	s.Helper()
	what := fmt.Sprintf("%s of %s/%s to be %s", column, backend, m.Name, strings.Join(values, " or "))
	s.must(s.WaitFor(s.ctx, shortTimeout, what, func(context.Context) (bool, string) {
		got := strings.TrimPrefix(s.Proxy.Stat(backend, m.Name, column), "* ") // marks a running check
		return slices.Contains(values, got), got
	}))
}

// connectOnce opens a session through the proxy without a retry, and returns it with the address of its server.
func (s *scenario) connectOnce(address string) (conn *pgx.Conn, server string) {
	s.Helper()
	dsn := strings.Replace(s.ProxyDSN(), s.Proxy.PrimaryAddress(), address, 1)
	conn, err := s.Connect(s.ctx, dsn, func(c *pgx.ConnConfig) { c.ConnectTimeout = shortTimeout })
	s.must(err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) })
	s.must(conn.QueryRow(s.ctx, "SELECT host(inet_server_addr()) || ':' || inet_server_port()").Scan(&server))
	return conn, server
}

// proxySession connects through the proxy until it reaches m.
func (s *scenario) proxySession(address string, m *cluster.Member) (conn *pgx.Conn) {
	s.Helper()
	var others []*pgx.Conn // they stay open meanwhile, because the standby with the fewest connections gets the next
	s.must(s.WaitFor(s.ctx, shortTimeout, "a session on "+m.Name, func(context.Context) (bool, string) {
		var server string
		if conn, server = s.connectOnce(address); server != m.PG() {
			others = append(others, conn)
		}
		if len(others) > 8 {
			_, others = others[0].Close(s.ctx), others[1:]
		}
		return server == m.PG(), "reached " + server
	}))
	for _, other := range others {
		_ = other.Close(s.ctx)
	}
	return conn
}

// startPghactl runs pghactl in the background. The channel receives its error with its output.
func (s *scenario) startPghactl(args ...string) <-chan error {
	done := make(chan error, 1)
	go func() {
		out, err := s.Pghactl(args...)
		if err != nil {
			err = errors.Join(err, errors.New(out))
		}
		done <- err
	}()
	return done
}
