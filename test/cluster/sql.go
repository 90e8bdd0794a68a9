package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// sessions caches one idle session. Tests poll many times a second, and a new connection costs the server more than the
// query.
type sessions struct {
	mu   sync.Mutex
	idle *pgx.Conn
}

// SQL runs a statement on the member's server and returns the first column of the first row as text, or "" if there is
// none. Concurrent calls use separate sessions. A statement must not change session settings, because the session is
// reused. SQL waits only a second for a session, so that a condition can be polled on a frozen member.
func (m *Member) SQL(ctx context.Context, statement string) (string, error) {
	return m.sql(ctx, statement, time.Second)
}

// SQLOnce is like SQL for a statement that must succeed at the first attempt. It waits longer for a session.
func (m *Member) SQLOnce(ctx context.Context, statement string) (string, error) {
	return m.sql(ctx, statement, statementTimeout/2)
}

const statementTimeout = 10 * time.Second

func (m *Member) sql(ctx context.Context, statement string, sessionTimeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, statementTimeout)
	defer cancel()
	conn, err := m.session(ctx, sessionTimeout)
	if err != nil {
		return "", fmt.Errorf("sql on %s: %w", m.Name, err)
	}
	defer m.sessions.keep(conn)
	results, err := conn.PgConn().Exec(ctx, statement).ReadAll()
	if err != nil {
		return "", fmt.Errorf("sql on %s: %w", m.Name, err)
	}
	if n := len(results); n > 0 && len(results[n-1].Rows) > 0 && len(results[n-1].Rows[0]) > 0 {
		return string(results[n-1].Rows[0][0]), nil
	}
	return "", nil
}

// session returns the idle session if it still works, or a new one.
func (m *Member) session(ctx context.Context, timeout time.Duration) (*pgx.Conn, error) {
	if conn := m.sessions.take(); conn != nil {
		limit, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if conn.Ping(limit) == nil {
			return conn, nil
		}
		closeConn(conn)
	}
	return m.c.connect(ctx, m.DSN(), timeout, nil)
}

func (s *sessions) take() *pgx.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn := s.idle
	s.idle = nil
	return conn
}

// keep caches a session if it is reusable, and closes it otherwise.
func (s *sessions) keep(conn *pgx.Conn) {
	const outsideTransaction = 'I'
	if !conn.IsClosed() && conn.PgConn().TxStatus() == outsideTransaction {
		s.mu.Lock()
		defer s.mu.Unlock()
		conn, s.idle = s.idle, conn
	}
	if conn != nil {
		closeConn(conn)
	}
}

func closeConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_ = conn.Close(ctx) // nothing depends on a clean close
}
