package ctlcmd

import (
	"cmp"
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
)

func newStoreCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "Show or delete single keys in the consensus store",
		Long: `Show or delete single keys of a cluster, in any kind of consensus store. This is needed only for
troubleshooting. Key names are relative to the cluster, such as leader or members/db1.`,
		Example: `  pghactl store list
  pghactl store get sync`,
		Args: cobra.ArbitraryArgs,
		RunE: runGroup,
	}
	clusterAndKey := argsBetween(1, 2, "an optional cluster name and a key")
	list := &cobra.Command{
		Use: "list [CLUSTER]", Short: "List the keys of a cluster",
		Long:    "List the keys of a cluster with their size and revision, and whether they are attached to a lease.",
		Example: "  pghactl store list -o json",
		Args:    optionalCluster(), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error { return a.listKeys(cmd.Context(), firstArg(args)) },
	}
	get := &cobra.Command{
		Use: "get [CLUSTER] KEY", Short: "Print the value of a key",
		Long:    "Print the value of a key as it is stored.",
		Example: "  pghactl store get failsafe",
		Args:    clusterAndKey, ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			last := len(args) - 1
			return a.getKey(cmd.Context(), firstArg(args[:last]), args[last])
		},
	}
	var force bool
	remove := &cobra.Command{
		Use: "delete [CLUSTER] KEY", Short: "Delete a key that blocks the cluster",
		Long: `Show a key and delete it, unless it or the leader has changed in the meantime. Use this command when
pghactl list or pghactl why recommends it. Only these keys can be deleted, even with --force:

  failsafe       without a leader; the last leader's machine must be off, or split brain results
  initialize     of an unfinished bootstrap
  failover
  a member key   without a lease
  invalid keys   except initialize, config, pgha/epoch and keys with a lease`,
		Example: "  pghactl store delete failsafe",
		Args:    clusterAndKey, ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			last := len(args) - 1
			return a.deleteKey(cmd.Context(), firstArg(args[:last]), args[last], force)
		},
	}
	addForceFlag(remove, &force)
	cmd.AddCommand(list, get, remove)
	return cmd
}

func (a *app) listKeys(ctx context.Context, name string) error {
	c, err := a.load(ctx, name)
	if err != nil {
		return err
	}
	list := admin.ListKeys(c)
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, list)
	}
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
	t.render(a.env.stdout)
	return nil
}

func (a *app) getKey(ctx context.Context, name, key string) error {
	c, err := a.load(ctx, name)
	if err != nil {
		return err
	}
	kv, err := admin.GetKey(c, key)
	if err != nil {
		return err
	}
	return a.result(kv, "%s", kv.Value)
}

func (a *app) deleteKey(ctx context.Context, name, key string, force bool) error {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	kv, err := admin.GetKey(c, key)
	if err != nil {
		return err
	}
	warning, err := admin.CheckKeyDeletion(c, key)
	if err != nil {
		return err
	}
	a.env.infof("cluster %s: delete the key %s, whose value is: %s", c.Scope, key, cmp.Or(kv.Value, "(empty)"))
	if warning != "" {
		a.env.infof("warning: %s", warning)
	}
	if err := newPrompter(a.env, force).confirm("Continue?"); err != nil {
		return err
	}
	if err := s.DeleteKey(ctx, c, key); err != nil {
		return err
	}
	return a.result(kv, "Success: deleted the key %s of cluster %s", key, c.Scope)
}
