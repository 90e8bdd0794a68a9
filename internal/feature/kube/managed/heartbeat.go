package managed

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature"
)

// sendHeartbeats changes report.HeartbeatAnnotation at each tick while this member holds the leader lease. It runs
// beside the status, whose diagnosis can take several seconds.
func (s *service) sendHeartbeats(ctx context.Context, env feature.Env) error {
	var lastError feature.LastError
	leads := func() bool { return env.Member.LeaderFor() > 0 }
	// Env.Every would pause during a leader change, and the operator would miss the heartbeats.
	for env.Await(ctx, leads) && env.Tick(ctx, feature.TickInterval) {
		if !s.managed.Load() || !leads() {
			continue
		}
		err := s.api.PublishHeartbeat(ctx, env.Member.State().Name, time.Now().UTC().Format(time.RFC3339))
		if lastError.Record(err) && ctx.Err() == nil {
			env.Log.Warn("could not send a heartbeat to pgha-operator", zap.Error(err))
		}
	}
	return nil
}
