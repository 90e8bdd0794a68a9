package ctlcmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
)

func newReloadCmd(a *app) *cobra.Command {
	cmd := a.membersCommand(reload, &cobra.Command{
		Use:   "reload [CLUSTER] [MEMBER…]",
		Short: "Reload the agents' configuration files",
		Long: `Make agents reread their configuration file and reload PostgreSQL. The command waits for the
result, and fails if a member could not apply a setting.

Changes made with pghactl edit-config do not need a reload: agents apply them automatically.`,
		Example: `  pghactl reload --force
  pghactl reload node2`,
	})
	a.addRoleFlag(cmd)
	return a.withForce(cmd)
}

func reload(ctx context.Context, s *session, c *cluster.State) error {
	summary := "reload the configuration of " + cluster.JoinNames(s.members)
	if err := s.confirmAction(c, summary, s.membersPrompt("reload", s.members)); err != nil {
		return err
	}
	return s.finishResults("reload", s.Reload(ctx, c, s.members, s.env.ui.policy().awaitEffect))
}
