package ctlcmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

func newAllowUnprotectedCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(allowUnprotected, &cobra.Command{
		Use:   "allow-unprotected [CLUSTER]",
		Short: "Let blocked commits proceed until a standby is back",
		Long: `In strict mode, commits block while no standby can confirm them. This command lets the primary
acknowledge them alone. Such commits are lost if the primary is lost, and there is no automatic
failover meanwhile.

Strict mode resumes automatically when a standby has all commits, or when the leader changes.
pghactl list shows a problem until then, and pghactl history keeps the period.`,
		Example: `  pghactl allow-unprotected
  pghactl allow-unprotected --force -o json`,
	}))
}

func allowUnprotected(ctx context.Context, s *session, c *cluster.State) error {
	if err := admin.CheckUnprotected(c); err != nil {
		return err
	}
	summary := fmt.Sprintf("let %s commit without a standby\n"+
		"  warning: these commits are lost if that member is lost before a standby is back", c.Leader.Name)
	if err := s.confirmAction(c, summary, continuePrompt); err != nil {
		return err
	}
	result, err := s.AllowUnprotected(ctx, c)
	if err != nil {
		return err
	}
	return s.result(result, "%s commits without a standby; strict mode resumes when one is back", result.Leader)
}
