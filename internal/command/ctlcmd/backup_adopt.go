package ctlcmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
)

func newBackupAdoptCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(adoptRepository, &cobra.Command{
		Use:   "adopt [CLUSTER]",
		Short: "Let a cluster continue another one's repository, or an emptied one",
		Long: `Let a restored or copied cluster archive WAL to its repository. Use this after a disaster, when the
cluster replaces the one that it was restored from.

Make sure that the other cluster is stopped permanently. If two clusters write to one repository, a
restore of either can return the other's data. A test copy needs its own stanza or prefix instead.

The command also writes the cluster's marker into a directory for backups or dumps that you have
emptied or replaced. If the marker is missing because the storage is not mounted, mount it instead.`,
		Example: `  pghactl backup adopt
  pghactl backup adopt mycluster --force`,
	}))
}

func adoptRepository(ctx context.Context, s *session, c *cluster.State) error {
	leaders, err := admin.SelectMembers(c, nil, "leader")
	if err != nil {
		return err
	}
	const summary = "take over the backup repository; no other cluster may write to it again"
	if err := s.confirmAction(c, summary, continuePrompt); err != nil {
		return err
	}
	var r ownership.AdoptResult
	switch err := s.runOperation(ctx, leaders[0], ownership.AdoptKind, nil, &r); {
	case err != nil:
		return err
	case !r.Changed && r.Marked:
		return s.result(r, "Success: the directories of cluster %s have its marker again", c.Scope)
	case !r.Changed:
		return s.result(r, "Cluster %s already writes to its repository", c.Scope)
	case r.BackupRequested:
		return s.result(r, "Success: cluster %s has adopted its repository, and a full backup will start shortly",
			c.Scope)
	}
	return s.result(r, "Success: cluster %s has adopted its repository; take a full backup now", c.Scope)
}
