// Package sessions ends the SQL sessions whose credentials have been revoked. PostgreSQL checks a password or a
// certificate only at the login.
package sessions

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
	pollInterval     = 100 * time.Millisecond
)

// selectRemote omits the sessions on the Unix socket, and the agent's own if it uses TCP. A name alone proves nothing.
const selectRemote = `SELECT a.pid, CASE WHEN r.sync_state <> 'async' THEN r.application_name ELSE '' END
FROM pg_stat_activity a LEFT JOIN pg_stat_ssl s USING (pid) LEFT JOIN pg_stat_replication r USING (pid)
WHERE a.client_addr IS NOT NULL AND a.pid <> pg_backend_pid() AND (%s)
  AND NOT (a.client_addr IS NOT DISTINCT FROM inet_client_addr() AND a.application_name = current_setting('application_name'))
ORDER BY 2`

// End terminates the TCP sessions that meet a condition on pg_stat_activity a and pg_stat_ssl s, and returns their
// number. After the WAL sender of a synchronous standby, it waits for that standby, so that commits can continue.
func End(ctx context.Context, conn *pgx.Conn, condition string, args ...any) (int, error) {
	rows, _ := conn.Query(ctx, fmt.Sprintf(selectRemote, condition), args...) // CollectRows returns the error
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

// EndRole is End for the sessions of a role.
func EndRole(ctx context.Context, conn *pgx.Conn, role string) (int, error) {
	return End(ctx, conn, "a.usename::text = $1", role)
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
