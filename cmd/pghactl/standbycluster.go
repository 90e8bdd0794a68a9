package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

func newPromoteClusterCmd(a *app) *cobra.Command {
	var force bool
	var limit time.Duration
	cmd := &cobra.Command{
		Use:   "promote-cluster [CLUSTER]",
		Short: "Make a standby cluster one that takes writes",
		Long: `Take standby_cluster out of the configuration: the leader is promoted, and the cluster goes its own way.

The remote cluster is not touched. What is written there from now on does not arrive here any more:
stop it first, if you can.`,
		Example: `  pghactl promote-cluster dr`,
		Args:    optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.promoteCluster(cmd.Context(), firstArg(args), force, limit)
		},
	}
	addForce(cmd, &force)
	cmd.Flags().DurationVar(&limit, "wait-timeout", time.Minute, "give up waiting for the primary after this long")
	return cmd
}

// promotedView is the result of promote-cluster (documented output).
type promotedView struct {
	Cluster string `json:"cluster"`
	Primary string `json:"primary"`
}

func (a *app) promoteCluster(ctx context.Context, name string, force bool, limit time.Duration) error {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	if !c.Config.StandbyCluster && !config.NamesStandbyCluster(c.Config.Raw) {
		return fmt.Errorf("cluster %s is not a standby cluster", c.Scope)
	}
	ask := newAsker(a.env, force)
	if err := ask.confirm(ask.words("Promote the standby cluster "+c.Scope+"?", "Are you sure you want to promote %s cluster?", c.Scope)); err != nil {
		return err
	}
	if err := s.patchConfig(ctx, c, map[string]any{"standby_cluster": nil}); err != nil {
		return err
	}
	view := promotedView{Cluster: c.Scope}
	view.Primary, err = s.waitLeader(ctx, limit, cluster.IsPrimaryRole)
	if err != nil {
		return withHint(fmt.Errorf("the change is written, but waiting for the primary: %w", err), "see what the members do: pghactl why %s", c.Scope)
	}
	return a.result(view, "Success: %s is the primary of cluster %s", view.Primary, c.Scope)
}

// waitLeader waits for a leader whose server runs in a role.
func (s *session) waitLeader(ctx context.Context, limit time.Duration, role func(string) bool) (name string, err error) {
	err = s.waitFor(ctx, limit, func(ctx context.Context) (string, bool, error) {
		now, err := s.load(ctx)
		if err != nil {
			return "", false, err
		}
		lead, ok := now.LeadingMember()
		name = lead.Name
		return "the leader's role is " + cmp.Or(lead.Role, "not known"), ok && role(lead.Role) && lead.State == election.StateRunning, nil
	})
	return name, err
}
