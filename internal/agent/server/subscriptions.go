package server

import (
	"context"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
)

// subscriptionWork makes subscriptions wait for the synchronous standbys. By default they confirm rows to the publisher
// that no standby has, and the publisher does not send those again after a failover.
func (s *Server) subscriptionWork(v *election.View) task.Work {
	synchronous := v.Policy.Sync.Mode != election.SyncOff || v.Policy.Sync.UserSetting.Wait > 0
	if !synchronous || v.Policy.Pause {
		return nil
	}
	return func(ctx context.Context) error {
		changed, err := s.pg.Status.SynchronizeSubscriptions(ctx)
		if len(changed) > 0 {
			s.Log.Info("set synchronous_commit = on for subscriptions, so that a failover loses none of their rows",
				zap.Strings("subscriptions", changed))
		}
		return err
	}
}
