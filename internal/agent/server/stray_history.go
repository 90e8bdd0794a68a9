package server

import (
	"context"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// strayHistoryWork removes timeline history files that would keep a running standby from following the leader, now or
// after the next failover.
func (s *Server) strayHistoryWork(v *election.View) task.Work {
	c, local := &v.Store.Cluster, v.Local
	leader, ok := c.Member(c.Leader.Name)
	anotherLeads := ok && leader.Name != v.Self.Name
	if !anotherLeads || local.Timeline == 0 || v.Policy.Pause {
		return nil
	}
	if local.Restore.ID != 0 { // its target may be on a timeline that the leader has left
		return nil
	}
	postmaster, _, _ := s.serverRun.fencer.Server()
	return func(ctx context.Context) error {
		if !s.pg.WAL.HasFutureHistories(local.Timeline) {
			return nil
		}
		src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
		if err != nil {
			return err
		}
		info, err := s.pg.Sources.IdentifySource(ctx, src)
		if err != nil || info.InRecovery != pgstate.No {
			return err // only a primary is known to have the newest timeline
		}
		targeted, err := s.pg.Timelines.MoveStrayHistories(local.Timeline, s.facts.lastObservation().ReplayLSN, info)
		if targeted && !local.Streaming {
			s.strayTarget.Store(int64(postmaster))
		}
		return err
	}
}
