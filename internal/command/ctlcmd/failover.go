package ctlcmd

import "github.com/spf13/cobra"

func newFailoverCmd(a *app) *cobra.Command {
	var opt switchoverOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "failover [CLUSTER]",
		Short: "Force a member to become the leader (may lose data)",
		Long: `Force a member to become the leader, when the cluster has none or the current one must be replaced.
Unlike switchover, failover can promote a standby that lacks committed transactions. The
candidate's replication lag is shown before you confirm.

The command succeeds when the candidate accepts writes.

If the leader is healthy, use switchover instead.`,
		Example: `  pghactl failover --candidate node2
  pghactl failover --candidate node2 --force`,
		// As in patronictl, naming the leader requests a switchover.
		PreRun: func(*cobra.Command, []string) { opt.Failover = opt.Leader == "" },
	})
	cmd.Flags().StringVar(&opt.Candidate, "candidate", "", "member to promote")
	addLegacyLeaderFlags(cmd, &opt.Leader, "leader", "primary", "master")
	addProgressTimeoutFlag(cmd, &opt.timeout)
	a.completeMembers(cmd, "candidate")
	return a.withForce(cmd)
}
