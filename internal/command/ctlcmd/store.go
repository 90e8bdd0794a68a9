package ctlcmd

import (
	"cmp"
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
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
