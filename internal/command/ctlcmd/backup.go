package ctlcmd

import (
	"cmp"
	"context"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

func newBackupCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Take, list and check backups",
		Long: `Take, list and check backups. The setting pgha.backup of the dynamic configuration defines the
repositories and the schedule.`,
		Example: `  pghactl backup list
  pghactl backup now --type incremental`,
	}
	cmd.AddCommand(
		newBackupListCmd(a),
		newBackupNowCmd(a),
		newBackupVerifyCmd(a),
		newBackupAdoptCmd(a),
	)
	return cmd
}

type backupOptions struct {
	backup.Params
	logical bool
}

func newBackupNowCmd(a *app) *cobra.Command {
	opt := backupOptions{Params: backup.Params{Type: repo.Full}}
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "now [CLUSTER]",
		Short: "Take a backup and wait for it",
		Long: `Take a physical backup, and remove the backups that have expired. With --logical, make a dump as
configured in pgha.backup.logical instead. Both run on a standby if a suitable one exists.

The backup continues if this command is interrupted. If a failover interrupts the backup, the new
leader repeats it.`,
		Example: `  pghactl backup now
  pghactl backup now --type differential --repo repo2
  pghactl backup now --logical --no-wait`,
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if opt.logical && isSet(cmd, "type", "repo") {
				return errhint.With(usagef("--type and --repo do not apply to a dump"),
					"remove them, or remove --logical")
			}
			return nil
		},
	})
	addChoice(cmd, (*string)(&opt.Type), "type", "", "type of backup: full, differential or incremental",
		string(repo.Full), string(repo.Differential), string(repo.Incremental))
	cmd.Flags().StringVar(&opt.Repo, "repo", "", "repository (default: the first one)")
	cmd.Flags().BoolVar(&opt.logical, "logical", false, "make a logical dump with pg_dump")
	a.addNoWaitFlag(cmd, "backup")
	return cmd
}

func (opt *backupOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if opt.logical {
		return dumpNow(ctx, s, c)
	}
	r, err := backup.Start(ctx, s.Client, c, opt.Params)
	if err != nil || s.noWait {
		return s.printStarted("backup", r, err)
	}
	var b repo.Backup
	if r, err = s.follow(ctx, r, &b); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	return s.result(b, "Success: %s backup %s of %s took %s on %s and added %s to %s", b.Type, b.Name,
		humanize.IBytes(uint64(b.Size)), roundDuration(r.FinishedAt.Sub(r.CreatedAt)),
		cmp.Or(b.Annotations[backup.MemberAnnotation], r.Member), humanize.IBytes(uint64(b.StoredSize)), b.Repo)
}
