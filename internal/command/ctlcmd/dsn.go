package ctlcmd

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

func newDSNCmd(a *app) *cobra.Command {
	var target memberTarget
	cmd := a.clusterCommand(target.printDSN, &cobra.Command{
		Use:   "dsn [CLUSTER]",
		Short: "Print the connection string of a member",
		Long:  `Print "host=… port=…" for the first matching member, by default the leader.`,
		Example: `  psql "$(pghactl dsn) dbname=postgres"
  pghactl dsn --role replica`,
		PreRunE: func(*cobra.Command, []string) error { return target.validate() },
	})
	a.addTargetFlags(cmd, &target)
	return cmd
}

// memberTarget holds the flags of a command that connects to one member.
type memberTarget struct{ role, member string }

func (t *memberTarget) validate() error {
	if t.role != "" && t.member != "" {
		return usagef("--role and --member are mutually exclusive")
	}
	return nil
}

func (t *memberTarget) printDSN(_ context.Context, s *session, c *cluster.State) error {
	found, err := t.endpoints(c)
	if err != nil {
		return err
	}
	return s.result(found[0], "host=%s port=%s", found[0].Host, found[0].Port)
}

// endpoint is the PostgreSQL address of a member. Its JSON form is documented output.
type endpoint struct {
	Member string `json:"member"`
	Host   string `json:"host"`
	Port   string `json:"port"`
}

// endpoints returns the addresses of the members that match --role or --member, by default the leader. It returns
// an error if there is none.
func (t *memberTarget) endpoints(c *cluster.State) ([]endpoint, error) {
	names, role := []string{t.member}, ""
	if t.member == "" {
		names, role = nil, cmp.Or(t.role, "leader")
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
