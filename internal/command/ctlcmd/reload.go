package ctlcmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

func newReloadCmd(a *app) *cobra.Command {
	var role string
	var force bool
	cmd := &cobra.Command{
		Use:   "reload [CLUSTER] [MEMBER…]",
		Short: "Reload the agents' configuration files",
		Long: `Make agents reread their configuration file and reload PostgreSQL. The command waits for the
result, and fails if a member could not apply a setting.

Changes made with pghactl edit-config do not need a reload: agents apply them automatically.`,
		Example: `  pghactl reload --force
  pghactl reload node2`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runReload(cmd.Context(), args, role, force)
		},
		ValidArgsFunction: a.memberArgs,
	}
	addRoleFlag(cmd, &role)
	addForceFlag(cmd, &force)
	return cmd
}

func (a *app) runReload(ctx context.Context, args []string, role string, force bool) error {
	s, c, names, err := a.connectMembers(ctx, args)
	if err != nil {
		return err
	}
	defer s.close()
	members, err := admin.SelectMembers(c, names, role)
	if err != nil {
		return err
	}
	summary := "reload the configuration of " + cluster.JoinNames(members)
	if err := a.confirmAction(c, force, summary, a.env.ui.membersPrompt("reload", members)); err != nil {
		return err
	}
	return a.finishResults("reload", s.Reload(ctx, c, members, a.env.ui.policy().awaitEffect))
}
