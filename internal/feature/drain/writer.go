package drain

import (
	"errors"
	"net/http"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// oldestWriterQuery omits the transactions that wait for a standby, because they have already committed.
const oldestWriterQuery = `SELECT pid, coalesce(usename, ''), datname, floor(extract(epoch FROM now() - xact_start))::int
FROM pg_stat_activity WHERE backend_type = 'client backend' AND backend_xid IS NOT NULL AND xact_start IS NOT NULL
  AND wait_event IS DISTINCT FROM 'SyncRep'
ORDER BY xact_start LIMIT 1`

func mountOldestWriter(host *feature.Host) {
	feature.Route[feature.NoBody, admin.Transaction]{
		Method: http.MethodGet, Path: admin.OldestWriterPath, Access: restapi.Admin, Role: account.Operator,
		Serve: func(r *http.Request, _ feature.NoBody) (t admin.Transaction, _ error) {
			conn, err := host.Connect(r.Context(), "")
			if err != nil {
				return t, err
			}
			defer conn.Close(r.Context()) //nolint:errcheck // read-only
			err = conn.QueryRow(r.Context(), oldestWriterQuery).Scan(&t.PID, &t.Role, &t.Database, &t.Seconds)
			if errors.Is(err, pgx.ErrNoRows) {
				return t, nil
			}
			return t, err
		},
	}.Mount(host)
}
