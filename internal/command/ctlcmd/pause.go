package ctlcmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

func newPauseCmd(a *app) *cobra.Command {
	return a.withPauseAction(true, &cobra.Command{
		Use:   "pause [CLUSTER]",
		Short: "Disable automatic failover (maintenance mode)",
		Long: `Enable maintenance mode. Until you run pghactl resume, the agents do not fail over, start, stop or
restart PostgreSQL automatically, and you can stop an agent without stopping PostgreSQL.

Fencing stops too: a primary keeps running when it is cut off from the consensus store. Make sure
that it is stopped before you fail over without it.`,
		Example: `  pghactl pause`,
	})
}

type pauseOptions struct{ admin.PauseRequest }

// withPauseAction adds the flags and the action that pause and resume share.
func (a *app) withPauseAction(pause bool, cmd *cobra.Command) *cobra.Command {
	req := &pauseOptions{admin.PauseRequest{Pause: pause}}
	// A script that stops an agent after pghactl pause relies on that agent having applied it.
	cmd.Flags().BoolVar(&req.Wait, "wait", a.env.ui.policy().awaitEffect,
		"wait until all members have applied the change")
	cmd.Flags().DurationVar(&req.WaitTimeout, "wait-timeout", 0, "maximum time to wait")
	if !pause {
		req.LeaveCheckToAgents = a.env.ui.policy().agentsCheckResume
		cmd.Flags().BoolVar(&req.WithoutLeader, "without-leader", false,
			"resume although the leader is lost; stop its PostgreSQL first")
	}
	return a.clusterCommand(req.run, cmd)
}

func (req *pauseOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	result, err := s.SetPause(ctx, c, req.PauseRequest)
	if errors.Is(err, admin.ErrTimeout) && s.env.ui.policy().memberFailureSucceeds { // the change is written
		s.env.infof("%s", err)
	} else if err != nil {
		return err
	}
	if req.Pause {
		return s.result(result, "Success: cluster management is paused")
	}
	return s.result(result, "Success: cluster management is resumed")
}
