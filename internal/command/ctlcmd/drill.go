package ctlcmd

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/drill"
)

type drillOptions struct{ drill.Options }

func newDrillCmd(a *app) *cobra.Command {
	var opt drillOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "drill [CLUSTER]",
		Short: "Inject a fault and measure what an application would notice",
		Long: `Run doctor, write about 100 rows per second to a new table, inject a fault, and report the outage,
the errors and the lost rows. The fault is real and interrupts all applications: a switchover, a
crash (SIGKILL for the primary's postmaster), or a hang (SIGSTOP for all of its processes). The
table is dropped afterward.

A hang lasts until the failover (see pgha.stall_timeout). The server is resumed if the drill is
interrupted or no failover follows.

Without --through, the writer connects to the members directly. As in psql, PGUSER, PGPASSWORD,
PGDATABASE and the password file complete the connection string.

The exit status is 1 if the cluster is unhealthy, if rows are lost, or if --limit is exceeded.`,
		Example: `  PGUSER=app pghactl drill
  pghactl drill --kind crash --through 'host=db port=5000 user=app' --limit 2s --force
  PGUSER=app pghactl drill --kind hang --limit 20s`,
		PreRunE: func(*cobra.Command, []string) error { return opt.Validate() },
	})
	f := cmd.Flags()
	f.StringVar((*string)(&opt.Kind), "kind", string(drill.Switchover), "switchover, crash or hang")
	f.StringVar(&opt.Through, "through", "", "connection string that the applications use")
	f.DurationVar(&opt.Limit, "limit", 0, "fail if the outage is longer than this")
	f.DurationVar(&opt.Timeout, "timeout", 2*time.Minute, "how long to wait for writes to resume")
	completeWith(cmd, "kind", string(drill.Switchover), string(drill.Crash), string(drill.Hang))
	return a.withForce(cmd)
}

func (opt *drillOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	opt.Requester = s.env.requester()
	opt.Progress, opt.Members = s.env.infof, s.settings.members
	opt.Confirm = func(summary string) error { return s.confirmAction(c, summary, continuePrompt) }
	opt.Examine = func(ctx context.Context, state *cluster.State, timeout time.Duration) []cluster.Problem {
		return doctor.Run(ctx, s.Client, state, timeout).Findings
	}
	result, err := drill.Run(ctx, s.Client, c, opt.Options)
	if err != nil {
		return err
	}
	return errors.Join(s.print(result, result.Print), result.Err())
}
