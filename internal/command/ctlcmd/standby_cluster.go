package ctlcmd

import (
	"cmp"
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

With --source-controldata, the command promotes only if the remote primary has shut down cleanly,
and waits until the leader has all of its commits.`,
		Example: `  pghactl promote-cluster dr
  ssh old LC_ALL=C pg_controldata DIR | pghactl promote-cluster --force --source-controldata -`,
	})
	cmd.Flags().StringVar(&opt.controldata, "source-controldata", "",
		"file with the remote primary's pg_controldata, or -")
	addProgressTimeoutFlag(cmd, &opt.timeout)
	return a.withForce(cmd)
}

func (opt *promoteOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if err := admin.CheckPromote(c); err != nil {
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

type demoteOptions struct {
	admin.DemoteRequest
	promote string // configuration file of the cluster to promote
}

func newDemoteClusterCmd(a *app) *cobra.Command {
	var opt demoteOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "demote-cluster [CLUSTER]",
		Short: "Turn a cluster into a standby cluster of another one",
		Long: `Add standby_cluster to the dynamic configuration. The primary shuts down cleanly and replicates from
the remote cluster, and this cluster no longer accepts writes.

The remote cluster must be a clone of this one. If it cannot be used as a replication source, or
lacks any of this cluster's commits, the demotion is canceled. To discard those commits instead,
use --give-up-commits.

With --restore-command and no --host, the clusters exchange WAL only through their archives. The
demotion is canceled unless all WAL is archived. Promote the remote cluster after it has replayed
to the position that this command prints.

With --promote, the command performs a switchover between two sites without data loss: it demotes
this cluster and promotes its standby cluster once that has all WAL. If the command is interrupted,
run it again to resume.`,
		Example: `  pghactl demote-cluster main --host 10.9.0.1,10.9.0.2
  pghactl demote-cluster main --promote /etc/pgha/dr.yml`,
		PreRunE: func(*cobra.Command, []string) error {
			if opt.promote != "" {
				return nil
			}
			return opt.Validate()
		},
	})
	f := cmd.Flags()
	f.StringVar(&opt.Host, "host", "", "remote leader, or all remote members separated by commas")
	f.IntVar(&opt.Port, "port", 5432, "PostgreSQL port of the remote cluster")
	f.StringVar(&opt.SlotName, "primary-slot-name", "", "replication slot to use on the remote cluster")
	f.StringVar(&opt.RestoreCommand, "restore-command", "", "command that fetches WAL from the remote archive")
	f.StringVar(&opt.promote, "promote", "", "also promote the cluster in this configuration file")
	f.BoolVar(&opt.GiveUpCommits, "give-up-commits", false, "discard commits that the remote cluster does not have")
	addProgressTimeoutFlag(cmd, &opt.Timeout)
	return a.withForce(cmd)
}

func (opt *demoteOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if opt.promote != "" {
		return opt.switchSites(ctx, s, c)
	}
	if err := admin.CheckDemote(c); err != nil {
		return err
	}
	prompt := fmt.Sprintf("Make cluster %s a read-only standby cluster that replicates from %s?",
		c.Scope, cmp.Or(opt.Host, "the archive"))
	if err := s.confirm(s.env.ui.wording(prompt, areYouSure("demote "+c.Scope+" cluster"))); err != nil {
		return err
	}
	result, err := s.DemoteCluster(ctx, c, opt.DemoteRequest)
	if err != nil {
		return err
	}
	message := fmt.Sprintf("Success: cluster %s is a standby cluster with leader %s", c.Scope, result.Leader)
	if result.EndLSN != "" {
		message += ". Promote the other cluster after it has replayed to " + result.EndLSN
	}
	return s.result(result, "%s", message)
}

func (opt *demoteOptions) switchSites(ctx context.Context, s *session, c *cluster.State) error {
	to, toState, err := s.withConfigFile(opt.promote).openCluster(ctx, "")
	if err != nil {
		return err
	}
	defer to.close()
	if err := admin.CheckSiteSwitchover(c, toState); err != nil {
		return err
	}
	text := fmt.Sprintf("Demote cluster %s and promote cluster %s now?", c.Scope, toState.Scope)
	if err := s.confirm(text); err != nil {
		return err
	}
	result, err := admin.SwitchSites(ctx, admin.Site{Client: s.Client, State: c},
		admin.Site{Client: to.Client, State: toState}, opt.DemoteRequest)
	if err != nil {
		return err
	}
	return s.result(result, "Success: %s in cluster %s is the primary; cluster %s replicates from it",
		result.Primary, result.To, result.From)
}

// withConfigFile returns an app that takes its settings only from file, ignoring the environment and most flags.
func (a *app) withConfigFile(file string) *app {
	e := *a.env
	e.environ = nil
	return &app{env: &e, global: globalFlags{configFile: file, insecure: a.global.insecure}, output: a.output}
}
