package ctlcmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

const allowDifferencesFlag = "allow-differences"

func addAllowDifferencesFlag(cmd *cobra.Command, value *bool) {
	cmd.Flags().BoolVar(value, allowDifferencesFlag, false, "promote a cluster whose settings differ from its source's")
}

// checkDifferences refuses the promotion of a site that differs from its source, or only warns if allow is set. pghactl
// is the start of a command line that reaches that site.
func (a *app) checkDifferences(d admin.SiteDifferences, pghactl string, allow bool) error {
	if !allow {
		return d.Err(pghactl, "--"+allowDifferencesFlag)
	}
	for _, line := range d.Lines() {
		a.env.infof("warning: %s", line)
	}
	return nil
}

// checkSource is checkDifferences for a source that may be lost, which must not prevent the promotion.
func (s *session) checkSource(ctx context.Context, c *cluster.State, allow bool) error {
	anyCluster := s.settings
	anyCluster.scope = "" // the source may have another name
	agents, err := newAgentClient(anyCluster)
	var differences admin.SiteDifferences
	if err == nil {
		defer agents.Close()
		differences, err = s.CompareWithSource(ctx, c, agents)
	}
	if err != nil {
		s.env.infof("the settings were not compared with the source's: %s", err)
	}
	return s.checkDifferences(differences, "pghactl", allow)
}
