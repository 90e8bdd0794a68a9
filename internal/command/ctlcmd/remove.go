package ctlcmd

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

const removePhrase = "Yes I am aware"

func newRemoveCmd(a *app) *cobra.Command {
	var leader, format string
	cmd := &cobra.Command{
		Use:   "remove CLUSTER",
		Short: "Delete a cluster's keys from the consensus store",
		Long: `Delete all keys of a cluster from the consensus store. Data directories are not affected. Stop the
agents first, or they will recreate their keys.

The command prompts for the cluster name, a confirmation phrase and the name of the leader. In a
script, use --force, and also --leader if the cluster has a leader.`,
		Example: `  pghactl remove mycluster
  pghactl remove mycluster --force`,
		Args: argsBetween(1, 1, "exactly one cluster name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runRemove(cmd.Context(), args[0], leader, format)
		},
	}
	addFormatFlag(cmd, &format)
	cmd.Flags().StringVar(&leader, "leader", "", "name of the current leader; required with --force if there is one")
	return a.withForce(cmd)
}

func (a *app) runRemove(ctx context.Context, name, leader, format string) error {
	s, c, err := a.openCluster(ctx, name)
	if errors.Is(err, admin.ErrNoCluster) && a.env.ui.policy().missingClusterIsEmpty {
		a.env.infof("%s", err)
		return nil
	}
	if err != nil {
		return err
	}
	defer s.close()
	if err := admin.CheckRemove(c); err != nil {
		return err
	}
	if v := cluster.ViewOf(c, s.settings.namespace); format == "" { // row L-21
		a.env.ui.printTopology(a.env, v)
	} else if err := printCompat(a.env.stdout, []*cluster.View{v}, listOptions{format: format}); err != nil {
		return err
	}
	a.env.infof("\nAll keys under %s will be deleted. Data directories are not affected.", s.settings.basePath())
	if err := a.confirmRemove(c, leader); err != nil {
		return err
	}
	result, err := s.Remove(ctx, c)
	if err != nil {
		return err
	}
	return a.result(result, "Success: %d keys of cluster %s deleted", result.KeysDeleted, c.Scope)
}

func (a *app) confirmRemove(c *cluster.State, leader string) error {
	if a.force {
		if c.Leader.Present && leader != c.Leader.Name {
			return errhint.With(fmt.Errorf("cluster %s has a leader, %s", c.Scope, c.Leader.Name),
				"stop its agents first, or confirm with --leader %s", c.Leader.Name)
		}
		return nil
	}
	if !a.interactive() {
		return errhint.With(errNoTerminal, "add --force, and also --leader if the cluster has a leader")
	}
	type step struct{ prompt, want string }
	steps := []step{ // patronictl's prompts, which scripts match
		{"Please confirm the cluster name to remove", c.Scope},
		{
			fmt.Sprintf("You are about to remove all information in DCS for %s, please type: %q", c.Scope,
				removePhrase),
			removePhrase,
		},
	}
	if c.Leader.Present {
		const text = "This cluster currently is healthy. Please specify the leader name to continue"
		steps = append(steps, step{text, c.Leader.Name})
	}
	for _, s := range steps {
		got, err := a.readLine(s.prompt, "")
		if err != nil {
			return err
		}
		if got != s.want {
			return fmt.Errorf("expected %q, got %q: %w", s.want, got, errAborted)
		}
	}
	return nil
}
