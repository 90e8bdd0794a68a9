package ctlcmd

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/feature/drill"
)

func newDrillCmd(a *app) *cobra.Command {
	var opt drill.Options
	var force bool
	cmd := &cobra.Command{
		Use:   "drill [CLUSTER]",
		Short: "Inject a fault and measure what an application would notice",
		Long: `Run doctor, write about 100 rows per second to a new table, inject a fault, and report the outage,
the errors and the lost rows. The fault is real and interrupts all applications: a switchover, a
crash (SIGKILL for the primary's postmaster), or a hang (SIGSTOP for all of its processes). The
table is dropped afterward.

A hang lasts until the failover after pgha.stall_timeout. The server is resumed if the drill is
interrupted or no failover follows.

Without --through, the writer connects to the members directly. As in psql, PGUSER, PGPASSWORD,
PGDATABASE and the password file complete the connection string.

The exit status is 1 if the cluster is unhealthy, if rows are lost, or if --limit is exceeded.`,
		Example: `  PGUSER=app pghactl drill
  pghactl drill --kind crash --through 'host=db port=5000 user=app' --limit 2s --force
  PGUSER=app pghactl drill --kind hang --limit 20s`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runDrill(cmd.Context(), firstArg(args), opt, force)
		},
	}
	f := cmd.Flags()
	f.StringVar((*string)(&opt.Kind), "kind", string(drill.Switchover), "switchover, crash or hang")
	f.StringVar(&opt.Through, "through", "", "connection string that the applications use")
	f.DurationVar(&opt.Limit, "limit", 0, "fail if the outage is longer than this")
	f.DurationVar(&opt.Timeout, "timeout", 2*time.Minute, "how long to wait for writes to resume")
	addForceFlag(cmd, &force)
	completeWith(cmd, "kind", string(drill.Switchover), string(drill.Crash), string(drill.Hang))
	return cmd
}

func (a *app) runDrill(ctx context.Context, name string, opt drill.Options, force bool) error {
	if err := opt.Validate(); err != nil {
		return err
	}
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	opt.Requester = cmp.Or(a.env.getenv("SUDO_USER"), a.env.getenv("USER"), a.env.getenv("LOGNAME"))
	opt.Progress, opt.Members = a.env.infof, s.settings.members
	opt.Confirm = func(summary string) error { return a.confirmAction(c, force, summary, continuePrompt) }
	result, err := drill.Run(ctx, s.Client, c, opt)
	if err != nil {
		return err
	}
	if !a.out.structured() {
		result.Print(a.env.stdout)
	} else if err := encode(a.env.stdout, a.out.format, result); err != nil {
		return err
	}
	return result.Err()
}
