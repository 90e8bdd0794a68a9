//go:build integration

package clients

import (
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// checkStateRemoved has one client create each kind of session state, and another look for it. The pool must have one
// server connection.
func checkStateRemoved(s *harness.Scenario, p *cluster.Pooler, writable bool) {
	first, second := s.Pooled(p, ""), s.Pooled(p, "")
	for _, tt := range []struct {
		create, found string
		writes        bool
	}{
		{"SELECT set_config('app.tenant', 'first', false)", "current_setting('app.tenant', true) = 'first'", false},
		{"SET search_path = ''", "current_setting('search_path') !~ 'public'", false},
		{"SET ROLE tenant", "current_user = 'tenant'", false},
		{"SET statement_timeout = '1h'", "current_setting('statement_timeout') = '1h'", false},
		{"PREPARE mine AS SELECT 1", "EXISTS (SELECT FROM pg_prepared_statements WHERE name = 'mine')", false},
		{"DECLARE mine CURSOR WITH HOLD FOR SELECT 1", "EXISTS (SELECT FROM pg_cursors WHERE name = 'mine')", false},
		{"SELECT pg_advisory_lock(7)", "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 7)", false},
		{"LISTEN mine", "EXISTS (SELECT FROM pg_listening_channels())", true},
		{"CREATE TEMP TABLE mine ()", "to_regclass('mine') IS NOT NULL", true},
		{"SET default_transaction_read_only = on", "current_setting('default_transaction_read_only')::bool", true},
	} {
		if tt.writes && !writable {
			continue
		}
		query := "SELECT coalesce(" + tt.found + ", false)::text"
		// One message keeps the session beyond the commit.
		results, err := first.PgConn().Exec(s.Ctx, "BEGIN; "+tt.create+"; COMMIT; "+query).ReadAll()
		s.Must(err)
		if string(results[len(results)-1].Rows[0][0]) != "true" {
			s.Errorf("%s had no effect", tt.create)
		}
		if s.PooledValue(second, query) != "false" {
			s.Errorf("another client has the effect of %s", tt.create)
		}
	}
	if writable { // newer versions of PgBouncer have kept the first client read-only
		s.PooledExec(first, "RESET default_transaction_read_only")
		s.PooledExec(first, "CREATE SEQUENCE counter; SELECT nextval('counter')")
		if _, err := second.Exec(s.Ctx, "SELECT lastval()"); !hasSQLState(err, "55000") {
			s.Errorf("lastval() of another client returned %v", err)
		}
	}
	const backend = "SELECT pg_backend_pid()::text"
	if a, b := s.PooledValue(first, backend), s.PooledValue(second, backend); a != b {
		s.Errorf("the clients do not share a session: %s and %s", a, b)
	}
}

func hasSQLState(err error, code string) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == code
}

// checkStatementsApart gives two clients' statements the same name, as drivers that number them do.
func checkStatementsApart(s *harness.Scenario, p *cluster.Pooler) {
	clients := []*pgconn.PgConn{s.Pooled(p, "").PgConn(), s.Pooled(p, "").PgConn()}
	for i, client := range clients {
		_, err := client.Prepare(s.Ctx, "S_1", fmt.Sprint("SELECT ", i), nil)
		s.Must(err)
	}
	supported := tracksStatements(s, p)
	for i, client := range clients {
		result := client.ExecPrepared(s.Ctx, "S_1", nil, nil, nil).Read()
		own := result.Err == nil && string(result.Rows[0][0]) == fmt.Sprint(i)
		if supported && !own || !supported && !hasSQLState(result.Err, undefinedStatement) {
			s.Errorf("client %d got %s, %v", i, result.Rows, result.Err)
		}
	}
}

// checkRevokedLogin leaves an open server connection in the pool, with which PgBouncer needs no login of its own.
func checkRevokedLogin(s *harness.Scenario, p *cluster.Pooler) {
	primary := s.WaitStable()
	for i, change := range []string{"PASSWORD NULL", "NOLOGIN", "VALID UNTIL '2000-01-01'", "SUPERUSER"} {
		role := fmt.Sprint("former", i)
		s.SQL(primary, "CREATE ROLE "+role+" LOGIN PASSWORD 'former'; GRANT CONNECT ON DATABASE postgres TO "+role)
		s.PooledExec(s.Pooled(p, " password=former user="+role), "SELECT 1")
		s.SQL(primary, "ALTER ROLE "+role+" "+change)
		for _, password := range []string{"md5", "former", "''"} {
			if _, err := p.Connect(s.Ctx, p.DSN()+" user="+role+" password="+password); err == nil {
				s.Errorf("after %s, the role logged in with the password %s", change, password)
			}
		}
	}
}
