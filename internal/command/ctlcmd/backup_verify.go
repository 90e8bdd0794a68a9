package ctlcmd

import (
	"context"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/verify"
)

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
		started, err = s.StartOnAnyMember(ctx, c, backupapi.VerifyKind, opt.Params)
	} else {
		named, unknown := admin.SelectMembers(c, []string{opt.member}, "")
		if unknown != nil {
			return unknown
		}
		started, err = s.StartOperation(ctx, named[0], backupapi.VerifyKind, opt.Params)
	}
	if err != nil || s.noWait {
		return s.printStarted("test restore", started, err)
	}
	var r backupapi.VerifyResult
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
