package ctlcmd

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

func newDSNCmd(a *app) *cobra.Command {
	var role, member string
	cmd := &cobra.Command{
		Use:   "dsn [CLUSTER]",
		Short: "Print the connection string of a member",
		Long:  `Print "host=… port=…" for the first matching member, by default the leader.`,
		Example: `  psql "$(pghactl dsn) dbname=postgres"
  pghactl dsn --role replica`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if role != "" && member != "" {
				return errRoleAndMember()
			}
			c, err := a.load(cmd.Context(), firstArg(args))
			if err != nil {
				return err
			}
			found, err := findEndpoints(c, role, member)
			if err != nil {
				return err
			}
			return a.result(found[0], "host=%s port=%s", found[0].Host, found[0].Port)
		},
	}
	a.addTargetFlags(cmd, &role, &member)
	return cmd
}

func errRoleAndMember() error { return usagef("--role and --member are mutually exclusive") }

// endpoint is the PostgreSQL address of a member. Its JSON form is documented output.
type endpoint struct {
	Member string `json:"member"`
	Host   string `json:"host"`
	Port   string `json:"port"`
}

// findEndpoints returns the addresses of the members that match --role or --member, by default the leader. It returns
// an error if there is none.
func findEndpoints(c *cluster.State, role, member string) ([]endpoint, error) {
	var names []string
	if member != "" {
		names = []string{member}
	} else {
		role = cmp.Or(role, "leader")
	}
	members, err := admin.SelectMembers(c, names, role)
	if err != nil {
		return nil, err
	}
	var found []endpoint
	for _, m := range members {
		if host, port := m.HostPort(); host != "" {
			found = append(found, endpoint{m.Name, host, cmp.Or(port, "5432")})
		}
	}
	if len(found) == 0 {
		return nil, errhint.With(errors.New("no matching member has published an address"),
			"check the members: pghactl list %s", c.Scope)
	}
	return found, nil
}
