package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/backup/backlog"
)

// backlogTimeout limits the request for a member's unarchived WAL.
const backlogTimeout = 15 * time.Second

type dropWALOptions struct{ dryRun bool }

// dropWALResult is the output of backup drop-wal.
type dropWALResult struct {
	Dropped bool            `json:"dropped"`
	Members []backlog.Files `json:"members"`
}

func newBackupDropWALCmd(a *app) *cobra.Command {
	var opt dropWALOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "drop-wal [CLUSTER]",
		Short: "Give up the WAL that cannot be archived, to free disk space",
		Long: `Drop the WAL that waits for a failing archive. Use this only if you can neither fix the archive nor
enlarge the volume in time. It also works after a full volume has stopped PostgreSQL.

The database keeps every commit, but the existing backups cannot be recovered beyond the gap. With
pgha.backup, a full backup starts when archiving works again. Until then, new WAL accumulates again.

The command lists the WAL of each member, and drops only that. Running standbys then release their
copies. Nothing is dropped from an archiver that works.`,
		Example: `  pghactl backup drop-wal --dry-run
  pghactl backup drop-wal
  pghactl backup drop-wal mycluster --force -o json`,
	})
	cmd.Flags().BoolVar(&opt.dryRun, "dry-run", false, "only list the WAL that would be dropped")
	return a.withForce(cmd)
}

func (opt *dropWALOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	members, plan, err := s.planDropWAL(ctx, c)
	switch {
	case err != nil:
		return err
	case len(members) == 0:
		return s.result(plan, "No member of cluster %s has WAL that waits for a failing archive", c.Scope)
	}
	for _, f := range plan.Members {
		s.env.infof("cluster %s: drop %s (%s) on member %s, from %s to %s", c.Scope,
			english.Plural(f.Count, "unarchived WAL file", ""), humanize.IBytes(uint64(f.Bytes)), f.Member, f.First, f.Last)
	}
	s.env.infof("warning: the existing backups cannot be recovered beyond this WAL, and that cannot be undone")
	if opt.dryRun {
		return s.result(plan, "Nothing was dropped")
	}
	if err := s.confirm(continuePrompt); err != nil {
		return err
	}
	done, count := dropWALResult{Dropped: true}, 0
	for i, m := range members {
		f, failed := admin.Post[backlog.Files](ctx, s.Client, m, backlog.DropTimeout, backlog.DropPath,
			backlog.Request{Through: plan.Members[i].Last})
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("could not drop the WAL of member %s: %w", m.Name, failed))
		}
		done.Members, count = append(done.Members, f), count+f.Count
	}
	if err != nil {
		return errhint.With(err, "some WAL may have been dropped; run the command again to list the rest")
	}
	done.Dropped = count > 0
	if !done.Dropped {
		return s.result(done, "Nothing was dropped, because archiving works again")
	}
	return s.result(done, "Success: dropped %s; fix archiving, and make sure that a full backup follows",
		english.Plural(count, "WAL file", ""))
}

// planDropWAL returns the members that have WAL to give up, and their files in the same order. A member that does not
// respond keeps its WAL, unless it is the leader, without which nothing would be gained.
func (s *session) planDropWAL(ctx context.Context, c *cluster.State) ([]cluster.Member, dropWALResult, error) {
	var members []cluster.Member
	plan := dropWALResult{Members: []backlog.Files{}}
	for _, m := range slices.DeleteFunc(slices.Clone(c.Members), func(m cluster.Member) bool { return !m.IsPgha() }) {
		f, err := admin.Get[backlog.Files](ctx, s.Client, m, backlogTimeout, backlog.PlanPath)
		switch {
		case err != nil && (c.IsLeader(m) || len(c.Members) == 1):
			return nil, plan, fmt.Errorf("could not list the unarchived WAL of member %s: %w", m.Name, err)
		case err != nil:
			s.env.infof("warning: could not list the unarchived WAL of member %s, which keeps it: %v", m.Name, err)
		case f.Count > 0:
			members, plan.Members = append(members, m), append(plan.Members, f)
		}
	}
	return members, plan, nil
}
