package ctlcmd

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
)

// psqlScript starts psql in a member's container. The history is not saved, because all users of the pod share it.
const psqlScript = `PGHOST=/run/postgresql PGUSER=$POSTGRES_USER PGDATABASE=postgres PSQL_HISTORY=/dev/null ` +
	`exec psql "$@"`

func (p *plugin) psqlCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "psql [flags] [-- PSQL_ARGUMENT…]",
		GroupID: "Connect",
		Short:   "Run psql as the superuser on the primary",
		Long: `Run psql as the superuser in the pod of the leader, or in the pod that --pod names. Arguments after
-- are passed to psql. File names refer to the pod, so pass a script on standard input.`,
		Example: `  kubectl pgha psql
  kubectl pgha psql -- -d app -c 'SELECT now()'
  kubectl pgha psql -- -d app -v ON_ERROR_STOP=1 < schema.sql`,
		SuggestFor:        []string{"query"},
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              p.psql,
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		return errhint.With(usagef("%w", err), "put the arguments of psql after --")
	})
	return cmd
}

func (p *plugin) psql(cmd *cobra.Command, args []string) error {
	if isSet(cmd, "output") {
		return errhint.With(usagef("--output does not apply to psql"), "put the arguments of psql after --")
	}
	ctx := cmd.Context()
	t, err := p.findTarget(ctx)
	if err != nil {
		return err
	}
	if p.pod == "" { // the role label has a configurable name, and can be out of date
		var leader endpoint
		err := p.query(ctx, t, &leader, "dsn", "--output=json")
		// The members control this name. It must not become a flag of kubectl, or select a pod of another cluster.
		if err == nil && !slices.Contains(t.candidates, leader.Member) {
			err = fmt.Errorf("the leader %q is not one of its running pods", leader.Member)
		}
		if err != nil {
			return errhint.With(fmt.Errorf("could not find the primary of cluster %s: %w", t.cluster, err),
				"to connect to a member whatever its role, add --pod NAME")
		}
		t.pod = leader.Member
	}
	kubectl := p.exec(ctx, t, p.hasTerminal(), append([]string{"sh", "-c", psqlScript, "psql"}, args...))
	kubectl.Stdin = p.env.stdin
	return p.wait(ctx, t, kubectl)
}
