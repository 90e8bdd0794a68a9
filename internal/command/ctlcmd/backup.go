package ctlcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature"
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
		Args: cobra.ArbitraryArgs,
		RunE: runGroup,
	}
	cmd.AddCommand(
		newBackupListCmd(a),
		newBackupNowCmd(a),
		newBackupVerifyCmd(a),
		newBackupAdoptCmd(a),
	)
	return cmd
}

func newBackupNowCmd(a *app) *cobra.Command {
	var kind, repository string
	var noWait, logical bool
	types := []string{string(repo.Full), string(repo.Differential), string(repo.Incremental)}
	cmd := &cobra.Command{
		Use:   "now [CLUSTER]",
		Short: "Take a backup and wait for it",
		Long: `Take a physical backup, and remove the backups that have expired. With --logical, make a dump as
configured in pgha.backup.logical instead. Both run on a standby if a suitable one exists.

The backup continues if this command is interrupted. If a failover interrupts the backup, the new
leader repeats it.`,
		Example: `  pghactl backup now
  pghactl backup now --type differential --repo repo2
  pghactl backup now --logical --no-wait`,
		Args: optionalCluster(), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if logical {
				if cmd.Flags().Changed("type") || cmd.Flags().Changed("repo") {
					return errhint.With(usagef("--type and --repo do not apply to a dump"),
						"remove them, or remove --logical")
				}
				return a.dumpNow(cmd.Context(), firstArg(args), !noWait)
			}
			if !slices.Contains(types, kind) {
				return errhint.With(usagef("unknown backup type %q", kind),
					"use --type full, differential or incremental")
			}
			return a.backUp(cmd.Context(), firstArg(args), backup.Params{Repo: repository, Type: repo.Type(kind)},
				!noWait)
		},
	}
	cmd.Flags().StringVar(&kind, "type", types[0], "type of backup: full, differential or incremental")
	cmd.Flags().StringVar(&repository, "repo", "", "repository (default: the first one)")
	cmd.Flags().BoolVar(&logical, "logical", false, "make a logical dump with pg_dump")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the backup has started")
	completeWith(cmd, "type", types...)
	return cmd
}

func (a *app) backUp(ctx context.Context, name string, p backup.Params, wait bool) error {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	r, err := backup.Start(ctx, s.Client, c, p)
	if err != nil {
		return err
	}
	if !wait {
		return a.result(r, "Success: started the backup on member %s as operation %d", r.Member, r.ID)
	}
	if r, err = a.followOperation(ctx, s.Client, r); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	var b repo.Backup
	if err := json.Unmarshal(r.Result, &b); err != nil {
		return fmt.Errorf("could not decode the result of operation %d: %w", r.ID, err)
	}
	return a.result(b, "Success: %s backup %s of %s took %s on %s and added %s to %s", b.Type, b.Name,
		humanize.IBytes(uint64(b.Size)), roundDuration(r.FinishedAt.Sub(r.CreatedAt)),
		cmp.Or(b.Annotations[backup.MemberAnnotation], r.Member), humanize.IBytes(uint64(b.StoredSize)), b.Repo)
}

// followOperation shows the progress of an operation until it has finished. It returns an error unless it succeeded.
func (a *app) followOperation(
	ctx context.Context, client *admin.Client, started feature.Record,
) (feature.Record, error) {
	line := newProgressLine(a.env)
	defer line.end()
	return client.WaitOperation(ctx, started.ID, func(r feature.Record) {
		switch p := r.Progress; {
		case p.Unit == "bytes":
			line.update(p.Message, p.Done, p.Total, 0)
		case p != feature.Progress{}:
			line.update(operationProgress(p), 0, 0, 0)
		}
	})
}
