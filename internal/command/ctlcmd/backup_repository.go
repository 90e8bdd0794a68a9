package ctlcmd

import (
	"context"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/verify"
)

func newBackupAdoptCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(adoptRepository, &cobra.Command{
		Use:   "adopt [CLUSTER]",
		Short: "Let a cluster continue another one's repository, or an emptied one",
		Long: `Let a restored or copied cluster archive WAL to its repository. Use this after a disaster, when the
cluster replaces the one that it was restored from.

Make sure that the other cluster is stopped permanently. If two clusters write to one repository, a
restore of either can return the other's data. A test copy needs its own stanza or prefix instead.

The command also starts a repository again that you have emptied. If the repository only looks empty
because it is not mounted, mount it instead.`,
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
	case !r.Changed:
		return s.result(r, "Cluster %s already writes to its repository", c.Scope)
	case r.BackupRequested:
		return s.result(r, "Success: cluster %s has adopted its repository, and a full backup will start shortly",
			c.Scope)
	}
	return s.result(r, "Success: cluster %s has adopted its repository; take a full backup now", c.Scope)
}

type verifyOptions struct {
	verify.Params
	member string
}

func newBackupVerifyCmd(a *app) *cobra.Command {
	var opt verifyOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "verify [CLUSTER]",
		Short: "Test that the newest backup can be restored",
		Long: `Restore the newest backup to a private server, replay the archived WAL, run the query in
pgha.backup.verify.probe, and remove the server again. The cluster is not interrupted.

The test runs on a standby with enough disk space, or else on the leader. It continues if this
command is interrupted.`,
		Example: `  pghactl backup verify
  pghactl backup verify --member node3 --repo repo2 -o json`,
	})
	cmd.Flags().StringVar(&opt.member, "member", "", "member that runs the test (default: any with enough disk space)")
	cmd.Flags().StringVar(&opt.Repo, "repo", "", "repository (default: the one with the newest backup)")
	a.addNoWaitFlag(cmd, "test")
	return cmd
}

func (opt *verifyOptions) run(ctx context.Context, s *session, c *cluster.State) (err error) {
	var started feature.Record
	if opt.member == "" {
		started, err = s.StartOnAnyMember(ctx, c, verify.Kind, opt.Params)
	} else {
		named, unknown := admin.SelectMembers(c, []string{opt.member}, "")
		if unknown != nil {
			return unknown
		}
		started, err = s.StartOperation(ctx, named[0], verify.Kind, opt.Params)
	}
	if err != nil || s.noWait {
		return s.printStarted("test restore", started, err)
	}
	var r verify.Result
	if _, err := s.follow(ctx, started, &r); err != nil {
		return err
	}
	probe := "none is configured"
	if r.Probed {
		probe = "returned true"
	}
	return s.result(r,
		"Success: member %s restored backup %s from %s\n  Files: %s in %s\n  WAL:   %s in %s\n  Probe: %s",
		started.Member, r.Backup, r.Repo, humanize.IBytes(uint64(r.RestoredBytes)), roundSeconds(r.RestoreSeconds),
		humanize.IBytes(uint64(r.WALBytes)), roundSeconds(r.ReplaySeconds), probe)
}
