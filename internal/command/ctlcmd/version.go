package ctlcmd

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/parallel"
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
			if len(args) == 0 && a.global.scope == "" {
				return a.printVersions(nil)
			}
			return a.onMembers(cmd.Context(), args, func(ctx context.Context, s *session, c *cluster.State) error {
				return a.printVersions(parallel.Map(s.members, func(m cluster.Member) admin.MemberVersion {
					return s.Version(s.UnlessLost(ctx, c, m), m)
				}))
			})
		},
		ValidArgsFunction: a.memberArgs,
	}
}

func (a *app) printVersions(members []admin.MemberVersion) error {
	return a.print(versionResult{a.env.version, members}, func(w io.Writer) {
		fmt.Fprintln(w, a.env.ui.wording("pghactl version "+a.env.version,
			"patronictl version "+buildinfo.PatroniVersion))
		for _, m := range members {
			if m.Error != "" {
				fmt.Fprintf(w, "%s: failed to get version: %s\n", m.Member, m.Error)
			} else {
				fmt.Fprintf(w, "%s: %s PostgreSQL %s\n", m.Member, a.env.ui.agentVersion(m), m.PostgreSQL)
			}
		}
	})
}
