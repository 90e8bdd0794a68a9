package ctlcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/postgres/wal"
)

type promoteOptions struct {
	controldata string // file with the output of pg_controldata on the source
	timeout     time.Duration
	// allowDifferences promotes the cluster although its settings differ from the source's.
	allowDifferences bool
}

func newPromoteClusterCmd(a *app) *cobra.Command {
	var opt promoteOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "promote-cluster [CLUSTER]",
		Short: "Promote a standby cluster so that it accepts writes",
		Long: `Remove standby_cluster from the dynamic configuration. The leader is promoted, and the cluster
stops replicating from the remote cluster.

The remote cluster is not affected. Stop it first if you can, because its later writes will not
reach this cluster.

If a pgha agent of the remote cluster responds within 2 seconds, the command refuses a cluster that
has a pending restart or different settings, and lists the differences. An unreachable remote
cluster never prevents the promotion.

With --source-controldata, the command promotes only if the remote primary has shut down cleanly,
and waits until the leader has all of its commits.`,
		Example: `  pghactl promote-cluster dr
  ssh old LC_ALL=C pg_controldata DIR | pghactl promote-cluster --force --source-controldata -`,
	})
	cmd.Flags().StringVar(&opt.controldata, "source-controldata", "",
		"file with the remote primary's pg_controldata, or -")
	addAllowDifferencesFlag(cmd, &opt.allowDifferences)
	addProgressTimeoutFlag(cmd, &opt.timeout)
	return a.withForce(cmd)
}

func (opt *promoteOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if err := admin.CheckPromote(c); err != nil {
		return err
	}
	if err := s.checkSource(ctx, c, opt.allowDifferences); err != nil {
		return err
	}
	prompt := s.env.ui.wording("Promote the standby cluster "+c.Scope+"?", areYouSure("promote "+c.Scope+" cluster"))
	if err := s.confirm(prompt); err != nil {
		return err
	}
	var result admin.PromoteResult
	var source admin.StoppedSource
	var err error
	if opt.controldata == "" {
		result, err = s.PromoteCluster(ctx, c, opt.timeout)
	} else if source, err = s.readStoppedSource(opt.controldata); err == nil {
		result, err = s.CutOver(ctx, c, source, opt.timeout)
	}
	if err != nil {
		return err
	}
	return s.result(result, "Success: %s is the primary of cluster %s", result.Primary, c.Scope)
}

// readStoppedSource parses the output of pg_controldata, which must show the clean shutdown of a primary.
func (a *app) readStoppedSource(file string) (admin.StoppedSource, error) {
	text, err := a.readSource(file)
	var control wal.ControlData
	if err == nil {
		control, err = wal.ParseControldata(string(text), "")
	}
	if err != nil {
		return admin.StoppedSource{}, errhint.With(
			fmt.Errorf("could not read --source-controldata: %w; nothing was changed", err),
			"pass only the output of: LC_ALL=C pg_controldata DATA_DIR")
	}
	if control.State != wal.ShutDown {
		return admin.StoppedSource{}, errhint.With(
			fmt.Errorf("the source is in the state %q, not %q; nothing was changed", control.State, wal.ShutDown),
			"pause Patroni, and stop the source's primary with: pg_ctl stop -m fast")
	}
	return admin.StoppedSource{
		SystemID:   control.SystemID,
		Timeline:   control.Timeline,
		Checkpoint: control.Checkpoint,
	}, nil
}
