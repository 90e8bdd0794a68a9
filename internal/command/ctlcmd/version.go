package ctlcmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/buildinfo"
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
	if a.env.patronictl {
		fmt.Fprintf(a.env.stdout, "patronictl version %s\n", buildinfo.PatroniVersion)
	} else {
		fmt.Fprintf(a.env.stdout, "pghactl version %s\n", view.Pghactl)
	}
	for _, m := range view.Members {
		switch {
		case m.Error != "":
			fmt.Fprintf(a.env.stdout, "%s: failed to get version: %s\n", m.Member, m.Error)
		case m.Pgha != "" && !a.env.patronictl:
			fmt.Fprintf(a.env.stdout, "%s: pgha %s (compatible with Patroni %s) PostgreSQL %s\n", m.Member, m.Pgha,
				m.Patroni, m.PostgreSQL)
		default:
			fmt.Fprintf(a.env.stdout, "%s: Patroni %s PostgreSQL %s\n", m.Member, m.Patroni, m.PostgreSQL)
		}
	}
	return nil
}
