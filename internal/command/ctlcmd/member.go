package ctlcmd

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
)

// memberColumns is the number of columns of "member list" that do not describe etcd.
const memberColumns = 3

func newMemberCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "member",
		Short: "List the members of the cluster and of etcd, or remove one",
		Long:  "List the members of the cluster and of its etcd, or remove a member that is permanently gone.",
		Example: `  pghactl member list
  pghactl member remove db3`,
	}
	remove := &cobra.Command{
		Use: "remove [CLUSTER] MEMBER", Short: "Remove a member that is permanently gone",
		Long: `Remove a stopped member from etcd's membership, so that it no longer counts for the majority. MEMBER
is a name or an etcd ID from "pghactl member list". No data is deleted.

The command refuses to remove a member whose agent or etcd is running, and to change an etcd that
has no majority. After an agent has stopped, it waits up to ttl for its registration to expire. The
member's credentials stay valid until you rotate the cluster's secrets.`,
		Example: `  pghactl member remove db3
  pghactl member remove 8e9e05c52164694d --force`,
		Args: argsBetween(1, 2, "an optional cluster name and a member name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			last := len(args) - 1
			return a.removeMember(cmd.Context(), firstArg(args[:last]), args[last])
		},
	}
	cmd.AddCommand(a.withForce(remove), &cobra.Command{
		Use: "list [CLUSTER]", Short: "List the members of the cluster and of etcd",
		Long: `List the registered and the missing members of the cluster, and the members of etcd. A PostgreSQL
member and an etcd member with the same name share a row. etcd's members are also shown while it
has no majority. With another consensus store, only the members of the cluster are listed.`,
		Example: "  pghactl member list -o json",
		Args:    optionalCluster(),
		RunE:    func(cmd *cobra.Command, args []string) error { return a.listMembership(cmd.Context(), firstArg(args)) },
	})
	return cmd
}

func (a *app) listMembership(ctx context.Context, name string) error {
	s, err := a.connect(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	membership, err := s.Membership(ctx)
	if err != nil {
		return withStoreHint(err, s.settings)
	}
	if a.structured() || len(membership.Members) == 0 {
		return a.result(membership, "Cluster %s has no members", membership.Cluster)
	}
	t := table{cols: []column{
		{title: "Member", wrap: true},
		{title: "Role"},
		{title: "State", wrap: true},
		{title: "etcd"},
		{title: "etcd ID"},
		{title: "etcd endpoint", wrap: true},
	}}
	for _, m := range membership.Members {
		etcd := cmp.Or(m.Etcd, "-")
		if m.Etcd != "" && !m.EtcdResponding {
			etcd += ", down"
		}
		t.rows = append(t.rows, []string{
			m.Name, cmp.Or(titleRole(m.Role), "-"), cmp.Or(m.State, "-"), etcd, m.EtcdID, m.EtcdEndpoint,
		})
	}
	if !slices.ContainsFunc(membership.Members, func(m admin.MemberInfo) bool { return m.Etcd != "" }) {
		t.cols = t.cols[:memberColumns]
		for i, row := range t.rows {
			t.rows[i] = row[:memberColumns]
		}
	}
	t.render(a.env.stdout)
	if membership.Error != "" {
		a.env.infof("warning: only etcd's members are shown: %s", membership.Error)
	}
	return nil
}

func (a *app) removeMember(ctx context.Context, cluster, name string) error {
	s, err := a.connect(ctx, cluster)
	if err != nil {
		return err
	}
	defer s.close()
	membership, err := s.MembershipAfterStop(ctx, name)
	if err != nil {
		return withStoreHint(err, s.settings)
	}
	m, err := membership.CheckRemoval(name)
	if err != nil {
		return err
	}
	if m.Etcd == "" {
		// A member without etcd joins again when its agent starts, so its removal needs no confirmation.
		if m, err = a.removeAndShrink(ctx, s, m.Name); err != nil {
			return err
		}
		return a.result(m, "Success: removed %s, which is not a server of the consensus store\n"+
			"The leader drops its replication slot after member_slots_ttl.", m.Name)
	}
	a.env.infof("cluster %s: remove etcd member %s (%s)", membership.Cluster, m.Name, m.EtcdID)
	if err := a.confirm(continuePrompt); err != nil {
		return err
	}
	if m, err = a.removeAndShrink(ctx, s, m.EtcdID); err != nil {
		return err
	}
	return a.result(m, "Success: removed %s from etcd\n"+
		"If its host is not trusted, rotate the secrets.",
		m.Name)
}

// removeAndShrink removes a member that no server replaces, and reports if that ends strict mode.
func (a *app) removeAndShrink(ctx context.Context, s *session, name string) (admin.MemberInfo, error) {
	m, err := s.RemoveMember(ctx, name)
	if err != nil {
		return m, err
	}
	endsStrict, err := s.Shrink(ctx)
	if endsStrict {
		a.env.infof("strict mode has ended, because fewer than three servers remain: commits continue without a standby")
	}
	return m, err
}
