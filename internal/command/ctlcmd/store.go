package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

func newStoreCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "Show or delete single keys in the consensus store",
		Long: `Show or delete single keys of a cluster, in any kind of consensus store. This is needed only for
troubleshooting. Key names are relative to the cluster, such as leader or members/db1.`,
		Example: `  pghactl store list
  pghactl store get sync`,
	}
	list := a.clusterCommand(listKeys, &cobra.Command{
		Use: "list [CLUSTER]", Short: "List the keys of a cluster",
		Long:    "List the keys of a cluster with their size and revision, and whether they are attached to a lease.",
		Example: "  pghactl store list -o json",
	})
	get := a.namedCommand("a key", getKey, &cobra.Command{
		Use: "get [CLUSTER] KEY", Short: "Print the value of a key",
		Long:    "Print the value of a key as it is stored.",
		Example: "  pghactl store get failsafe",
	})
	remove := a.namedCommand("a key", deleteKey, &cobra.Command{
		Use: "delete [CLUSTER] KEY", Short: "Delete a key that blocks the cluster",
		Long: `Show a key and delete it, unless it or the leader has changed in the meantime. Use this command when
pghactl list or pghactl why recommends it. Only these keys can be deleted, even with --force:

  failsafe       without a leader; the last leader's machine must be off, or split brain results
  initialize     of an unfinished bootstrap
  failover
  a member key   without a lease
  invalid keys   except initialize, config, pgha/epoch and keys with a lease`,
		Example: "  pghactl store delete failsafe",
	})
	cmd.AddCommand(list, get, a.withForce(remove))
	return cmd
}

func listKeys(_ context.Context, s *session, c *cluster.State) error {
	list := admin.ListKeys(c)
	t := table{cols: []column{
		{title: "Key", wrap: true}, {title: "Bytes", right: true}, {title: "Revision", right: true}, {title: "Lease"},
	}}
	for _, k := range list.Keys {
		lease := "no"
		if k.Leased {
			lease = "yes"
		}
		t.rows = append(t.rows, []string{k.Key, strconv.Itoa(k.Bytes), strconv.FormatInt(k.Revision, 10), lease})
	}
	return s.print(list, t.render)
}

func getKey(_ context.Context, s *session, c *cluster.State) error {
	kv, err := admin.GetKey(c, s.names[0])
	if err != nil {
		return err
	}
	return s.result(kv, "%s", kv.Value)
}

func deleteKey(ctx context.Context, s *session, c *cluster.State) error {
	key := s.names[0]
	kv, err := admin.GetKey(c, key)
	if err != nil {
		return err
	}
	warning, err := admin.CheckKeyDeletion(c, key)
	if err != nil {
		return err
	}
	s.env.infof("cluster %s: delete the key %s, whose value is: %s", c.Scope, key, cmp.Or(kv.Value, "(empty)"))
	if warning != "" {
		s.env.infof("warning: %s", warning)
	}
	if err := s.confirm(continuePrompt); err != nil {
		return err
	}
	if err := s.DeleteKey(ctx, c, key); err != nil {
		return err
	}
	return s.result(kv, "Success: deleted the key %s of cluster %s", key, c.Scope)
}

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
