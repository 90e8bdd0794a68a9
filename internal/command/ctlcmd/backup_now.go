package ctlcmd

import (
	"cmp"
	"context"
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
)

type backupOptions struct {
	backupapi.Params
	logical bool
}

func newBackupNowCmd(a *app) *cobra.Command {
	opt := backupOptions{Params: backupapi.Params{Type: backupapi.Full}}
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
		string(backupapi.Full), string(backupapi.Differential), string(backupapi.Incremental))
	cmd.Flags().StringVar(&opt.Repo, "repo", "", "repository (default: the first one)")
	cmd.Flags().BoolVar(&opt.logical, "logical", false, "make a logical dump with pg_dump")
	a.addNoWaitFlag(cmd, "backup")
	return cmd
}

func (opt *backupOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if opt.logical {
		return dumpNow(ctx, s, c)
	}
	r, err := backupclient.Start(ctx, s.Client, c, opt.Params)
	if err != nil || s.noWait {
		return s.printStarted("backup", r, err)
	}
	var b backupapi.Backup
	if r, err = s.follow(ctx, r, &b); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	outcome, damage := "Success", ""
	if b.PageErrors {
		outcome, damage = "Warning", "\nIt contains damaged pages; "+backupclient.DamageAdvice
	}
	return s.result(b, "%s: %s backup %s of %s took %s on %s and added %s to %s%s", outcome, b.Type, b.Name,
		humanize.IBytes(uint64(b.Size)), roundDuration(r.FinishedAt.Sub(r.CreatedAt)),
		cmp.Or(b.Annotations[backup.MemberAnnotation], r.Member), humanize.IBytes(uint64(b.StoredSize)), b.Repo, damage)
}

func dumpNow(ctx context.Context, s *session, c *cluster.State) error {
	leader, ok := c.LeadingMember()
	if !ok {
		return errhint.With(fmt.Errorf("cluster %s has no leader to dump", c.Scope), "to see why, run: pghactl why %s",
			c.Scope)
	}
	r, err := s.StartOperation(ctx, leader, dumpapi.Kind, nil)
	if err != nil || s.noWait {
		return s.printStarted("dump", r, err)
	}
	var d dump.Result
	if r, err = s.follow(ctx, r, &d); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	if d.RetentionError != "" {
		fmt.Fprintln(s.env.stderr, "warning: old dumps were not removed:", d.RetentionError)
	}
	return s.result(d, "Success: dump %s of %s took %s on %s and has %s", d.Name,
		english.Plural(d.Databases, "database", ""),
		roundDuration(d.FinishedAt.Sub(d.StartedAt)), cmp.Or(d.Member, r.Member), humanize.IBytes(uint64(d.Bytes)))
}
