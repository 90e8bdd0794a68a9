// Package plannedstop shortens the interruption by a switchover, a restart or a shutdown. It takes the local server out
// of the load balancers, reports the transaction that would be aborted, and prewarms the next primary.
package plannedstop

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// replicaDrainTimeout is how long a planned stop of a standby waits for the sessions of its load balancers to end.
	replicaDrainTimeout = 5 * time.Second
	// primaryDrainTimeout is how long a planned stop of a primary waits for its load balancers to hold new connections.
	// It covers the pause between two checks of the shipped configuration, and a round trip.
	primaryDrainTimeout = 300 * time.Millisecond
)

// Register adds the stop hooks, which never refuse the stop, and their routes.
func Register(host *feature.Host) {
	registerDrain(host)
	registerPrewarm(host)
	mountOldestWriter(host)
}

// registerDrain adds the hook that takes the local server out of the load balancers.
func registerDrain(host *feature.Host) {
	drain := func(
		ctx context.Context, limit time.Duration, done func(api.BalancerUsage) bool,
	) api.BalancerUsage {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		host.REST.SetDraining(true)
		return host.REST.AwaitBalancers(ctx, done)
	}
	host.AddStopHook(feature.StopHook{
		Name: "drain load balancers",
		Prepare: func(ctx context.Context, env feature.Env, stop feature.PlannedStop) error {
			if stop.Primary {
				return nil // no other server could take its clients during the checkpoint
			}
			left := drain(ctx, replicaDrainTimeout, func(u api.BalancerUsage) bool {
				return u.Counted && u.Sessions == 0
			})
			if left.Sessions > 0 {
				env.Log.Warn("load balancers still have sessions on this standby; stopping PostgreSQL will end them",
					zap.Int("sessions", left.Sessions), zap.Duration("timeout", replicaDrainTimeout))
			}
			return nil
		},
		Hold: func(ctx context.Context, _ feature.Env, _ feature.PlannedStop) error {
			drain(ctx, primaryDrainTimeout, func(u api.BalancerUsage) bool { return !u.Routing })
			return nil
		},
		End: func(context.Context, feature.Env, feature.PlannedStop, error) { host.REST.SetDraining(false) },
	})
}

// oldestWriterQuery omits the transactions that wait for a standby, because they have already committed.
const oldestWriterQuery = `SELECT pid, coalesce(usename, ''), datname,
  floor(extract(epoch FROM now() - xact_start))::int
FROM pg_stat_activity WHERE backend_type = 'client backend' AND backend_xid IS NOT NULL AND xact_start IS NOT NULL
  AND wait_event IS DISTINCT FROM 'SyncRep'
ORDER BY xact_start LIMIT 1`

func mountOldestWriter(host *feature.Host) {
	feature.Route[feature.NoBody, admin.Transaction]{
		Method: http.MethodGet, Path: admin.OldestWriterPath, Access: api.Admin, Role: account.Operator,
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
