// Package revoke ends the sessions of revoked credentials. PostgreSQL checks a password or a certificate only at the
// login.
package revoke

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/wait"
)

const (
	// reconnectTimeout exceeds PostgreSQL's default wal_retrieve_retry_interval.
	reconnectTimeout = 7 * time.Second
	// loginTimeout is how long a login may take while a password is revoked.
	loginTimeout = 2 * time.Second
	pollInterval = 100 * time.Millisecond
)

// selectClients omits the sessions of the agent's role on the Unix socket, which need no password, and the agent's own
// if it uses TCP. A name alone proves nothing.
const selectClients = `SELECT a.pid, CASE WHEN r.sync_state <> 'async' THEN r.application_name ELSE '' END
FROM pg_stat_activity a LEFT JOIN pg_stat_ssl s USING (pid) LEFT JOIN pg_stat_replication r USING (pid)
WHERE a.client_port IS NOT NULL AND (%s) AND (a.usename = session_user AND (a.client_addr IS NULL
  OR a.client_addr = inet_client_addr() AND a.application_name = current_setting('application_name'))) IS NOT TRUE
ORDER BY 2`

// selectLogins selects the backends that are authenticating a client. They have a transaction, but pg_stat_activity
// lists them only from PostgreSQL 18, and without their role.
const selectLogins = `SELECT pid FROM pg_locks WHERE locktype = 'virtualxid' AND granted
EXCEPT SELECT pid FROM pg_stat_activity WHERE state IS DISTINCT FROM 'starting'`

// EndSessions terminates the sessions that meet a condition on pg_stat_activity a and pg_stat_ssl s, and returns their
// number. After the WAL sender of a synchronous standby, it waits for that standby, so that commits can continue.
func EndSessions(ctx context.Context, conn *pgx.Conn, condition string, args ...any) (int, error) {
	rows, _ := conn.Query(ctx, fmt.Sprintf(selectClients, condition), args...) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
		PID     int32
		Standby string
	}])
	for _, s := range found {
		if _, err = conn.Exec(ctx, "SELECT pg_terminate_backend($1)", s.PID); err != nil {
			break
		}
		if s.Standby != "" {
			awaitStandby(ctx, conn, s.Standby, s.PID)
		}
	}
	if err != nil {
		return 0, fmt.Errorf("could not end the sessions of revoked credentials: %w", err)
	}
	return len(found), nil
}

// EndSessionsAndLogins is EndSessions after the change of a password. A login in progress may have read the old one, so
// it must first become a session, or is terminated after loginTimeout.
func EndSessionsAndLogins(ctx context.Context, conn *pgx.Conn, condition string, args ...any) (int, error) {
	var pending []int32
	err := conn.QueryRow(ctx, "SELECT ARRAY("+selectLogins+")").Scan(&pending)
	for until := time.Now().Add(loginTimeout); err == nil && len(pending) > 0; {
		wait.Sleep(ctx, pollInterval) // the query fails if ctx has ended
		err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT pid FROM ("+selectLogins+") l WHERE pid = ANY ($1))", pending).
			Scan(&pending)
		if err == nil && time.Now().After(until) {
			_, err = conn.Exec(ctx, "SELECT pg_terminate_backend(unnest($1::int[]))", pending)
			break
		}
	}
	if err != nil {
		return 0, fmt.Errorf("could not end the logins in progress: %w", err)
	}
	return EndSessions(ctx, conn, condition, args...)
}

// EndRoleSessions is EndSessionsAndLogins for the sessions of a role.
func EndRoleSessions(ctx context.Context, conn *pgx.Conn, role string) (int, error) {
	return EndSessionsAndLogins(ctx, conn, "a.usename::text = $1", role)
}

// awaitStandby gives up silently, because the next session must end even if this standby does not return.
func awaitStandby(ctx context.Context, conn *pgx.Conn, name string, ended int32) {
	for until := time.Now().Add(reconnectTimeout); time.Now().Before(until) && wait.Sleep(ctx, pollInterval); {
		var back bool
		err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_replication
			WHERE application_name = $1 AND pid <> $2 AND state = 'streaming')`, name, ended).Scan(&back)
		if back || err != nil {
			return
		}
	}
}
