package ctlcmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

func newFlushCmd(a *app) *cobra.Command {
	var role string
	var force bool
	cmd := &cobra.Command{
		Use:   "flush [CLUSTER] [MEMBER…] {restart|switchover}",
		Short: "Cancel a scheduled restart or switchover",
		Long:  `Cancel the scheduled switchover of a cluster, or the scheduled restarts of its members.`,
		Example: `  pghactl flush switchover
  pghactl flush node2 restart --force`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && (args[len(args)-1] == "restart" || args[len(args)-1] == "switchover") {
				return nil
			}
			return errhint.With(usagef("missing the kind of event to cancel"),
				"end the command with restart or switchover")
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			s, c, names, err := a.connectMembers(cmd.Context(), args[:len(args)-1])
			if err != nil {
				return err
			}
			defer s.close()
			if args[len(args)-1] == "switchover" {
				return a.flushSwitchover(cmd.Context(), s, c, force)
			}
			members, err := admin.SelectMembers(c, names, role)
			if err != nil {
				return err
			}
			summary := "cancel the scheduled restarts of " + cluster.JoinNames(members)
			if err := a.confirmAction(c, force, summary, a.env.ui.membersPrompt("flush", members)); err != nil {
				return err
			}
			return a.finishResults("flush", s.FlushRestarts(cmd.Context(), members))
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			members := a.memberCompletions(cmd.Context(), firstArg(args))
			return append([]string{"restart", "switchover"}, members...), cobra.ShellCompDirectiveNoFileComp
		},
	}
	addRoleFlag(cmd, &role)
	addForceFlag(cmd, &force)
	return cmd
}

func (a *app) flushSwitchover(ctx context.Context, s *session, c *cluster.State, force bool) error {
	if admin.SwitchoverScheduled(c) && a.env.ui.policy().confirmFlushSwitchover {
		summary := "cancel the switchover scheduled for " + c.Failover.ScheduledAt.UTC().Format(time.RFC3339)
		if err := a.confirmAction(c, force, summary, continuePrompt); err != nil {
			return err
		}
	}
	result, err := s.FlushSwitchover(ctx, c)
	if err != nil {
		return err
	}
	return a.finishResults("flush", []admin.MemberResult{result})
}
