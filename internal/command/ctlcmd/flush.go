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
			last := len(args) - 1
			if args[last] == "switchover" {
				a.role = "" // it concerns no member
				return a.onMembers(cmd.Context(), args[:last], flushSwitchover)
			}
			return a.onMembers(cmd.Context(), args[:last], flushRestarts)
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			members := a.memberCompletions(cmd.Context(), firstArg(args))
			return append([]string{"restart", "switchover"}, members...), cobra.ShellCompDirectiveNoFileComp
		},
	}
	a.addRoleFlag(cmd)
	return a.withForce(cmd)
}

func flushSwitchover(ctx context.Context, s *session, c *cluster.State) error {
	if c.SwitchoverScheduled() && s.env.ui.policy().confirmFlushSwitchover {
		summary := "cancel the switchover scheduled for " + c.Failover.ScheduledAt.UTC().Format(time.RFC3339)
		if err := s.confirmAction(c, summary, continuePrompt); err != nil {
			return err
		}
	}
	result, err := s.FlushSwitchover(ctx, c)
	if err != nil {
		return err
	}
	return s.finishResults("flush", []admin.MemberResult{result})
}

func flushRestarts(ctx context.Context, s *session, c *cluster.State) error {
	summary := "cancel the scheduled restarts of " + cluster.JoinNames(s.members)
	if err := s.confirmAction(c, summary, s.membersPrompt("flush", s.members)); err != nil {
		return err
	}
	return s.finishResults("flush", s.FlushRestarts(ctx, s.members))
}
