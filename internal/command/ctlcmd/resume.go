package ctlcmd

import "github.com/spf13/cobra"

func newResumeCmd(a *app) *cobra.Command {
	return a.withPauseAction(false, &cobra.Command{
		Use:   "resume [CLUSTER]",
		Short: "Enable automatic failover again",
		Long: `Disable maintenance mode, so that the agents manage PostgreSQL and fail over again.

The command refuses while the leader's agent does not respond or cannot reach the consensus store,
because its server would keep running beside the next primary. If the leader is lost, make sure that
its PostgreSQL is stopped, and use --without-leader.`,
		Example: `  pghactl resume`,
	})
}
