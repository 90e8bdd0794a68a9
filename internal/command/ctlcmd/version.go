package ctlcmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
)

// versionResult is the documented output of version.
type versionResult struct {
	Pghactl string                `json:"pghactl"`
	Members []admin.MemberVersion `json:"members,omitempty"`
}

func newVersionCmd(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "version [CLUSTER] [MEMBER…]",
		Short: "Print the versions of pghactl, the agents and PostgreSQL",
		Long: `Print the version of pghactl. If you name a cluster, also print the agent and PostgreSQL versions
of its members. "compatible with" is the version of the Patroni API that a pgha agent implements.`,
		Example: `  pghactl version
  pghactl version mycluster`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runVersion(cmd.Context(), args)
		},
		ValidArgsFunction: a.memberArgs,
	}
}

func (a *app) runVersion(ctx context.Context, args []string) error {
	view := versionResult{Pghactl: a.env.version}
	if len(args) > 0 || a.global.scope != "" {
		s, c, names, err := a.connectMembers(ctx, args)
		if err != nil {
			return err
		}
		defer s.close()
		members, err := admin.SelectMembers(c, names, "")
		if err != nil {
			return err
		}
		for _, m := range members {
			view.Members = append(view.Members, s.Version(ctx, m))
		}
	}
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, view)
	}
	fmt.Fprintln(a.env.stdout, a.env.ui.programVersion(view.Pghactl))
	for _, m := range view.Members {
		if m.Error != "" {
			fmt.Fprintf(a.env.stdout, "%s: failed to get version: %s\n", m.Member, m.Error)
		} else {
			fmt.Fprintf(a.env.stdout, "%s: %s PostgreSQL %s\n", m.Member, a.env.ui.agentVersion(m), m.PostgreSQL)
		}
	}
	return nil
}
