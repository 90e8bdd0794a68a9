// Package drain takes the local server out of the load balancers before a planned stop.
package drain

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// replicaDrainTimeout is how long a planned stop of a standby waits for the sessions of its load balancers to end.
	replicaDrainTimeout = 5 * time.Second
	// primaryDrainTimeout is how long a planned stop of a primary waits for its load balancers to hold new connections.
	// It covers the pause between two checks of the shipped configuration, and a round trip.
	primaryDrainTimeout = 300 * time.Millisecond
)

// Register adds the stop hook, which never refuses the stop, and the route admin.OldestWriterPath.
func Register(host *feature.Host) {
	mountOldestWriter(host)
	drain := func(
		ctx context.Context, limit time.Duration, done func(restapi.BalancerUsage) bool,
	) restapi.BalancerUsage {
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
			left := drain(ctx, replicaDrainTimeout, func(u restapi.BalancerUsage) bool {
				return u.Counted && u.Sessions == 0
			})
			if left.Sessions > 0 {
				env.Log.Warn("load balancers still have sessions on this standby; stopping PostgreSQL will end them",
					zap.Int("sessions", left.Sessions), zap.Duration("timeout", replicaDrainTimeout))
			}
			return nil
		},
		Hold: func(ctx context.Context, _ feature.Env, _ feature.PlannedStop) error {
			drain(ctx, primaryDrainTimeout, func(u restapi.BalancerUsage) bool { return !u.Routing })
			return nil
		},
		End: func(context.Context, feature.Env, feature.PlannedStop, error) { host.REST.SetDraining(false) },
	})
}
