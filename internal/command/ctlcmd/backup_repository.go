package ctlcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/verify"
)

func newBackupAdoptCmd(a *app) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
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
		Args: optionalCluster(), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: a.onCluster(func(ctx context.Context, s *session, c *cluster.State) error {
			return a.adopt(ctx, s, c, force)
		}),
	}
	addForceFlag(cmd, &force)
	return cmd
}

func (a *app) adopt(ctx context.Context, s *session, c *cluster.State, force bool) error {
	leaders, err := admin.SelectMembers(c, nil, "leader")
	if err != nil {
		return err
	}
	const summary = "take over the backup repository; no other cluster may write to it again"
	if err := a.confirmAction(c, force, summary, continuePrompt); err != nil {
		return err
	}
	started, err := s.StartOperation(ctx, leaders[0], ownership.AdoptKind, nil)
	if err != nil {
		return err
	}
	r, err := operationResult[ownership.AdoptResult](ctx, a, s, started)
	switch {
	case err != nil:
		return err
	case !r.Changed:
		return a.result(r, "Cluster %s already writes to its repository", c.Scope)
	case r.BackupRequested:
		return a.result(r, "Success: cluster %s has adopted its repository, and a full backup will start shortly",
			c.Scope)
	}
	return a.result(r, "Success: cluster %s has adopted its repository; take a full backup now", c.Scope)
}

func newBackupVerifyCmd(a *app) *cobra.Command {
	var member string
	var params verify.Params
	var noWait bool
	cmd := &cobra.Command{
		Use:   "verify [CLUSTER]",
		Short: "Test that the newest backup can be restored",
		Long: `Restore the newest backup to a private server, replay the archived WAL, run the query in
pgha.backup.verify.probe, and remove the server again. The cluster is not interrupted.

The test runs on a standby with enough disk space, or else on the leader. It continues if this
command is interrupted.`,
		Example: `  pghactl backup verify
  pghactl backup verify --member node3 --repo repo2 -o json`,
		Args: optionalCluster(), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: a.onCluster(func(ctx context.Context, s *session, c *cluster.State) error {
			return a.verifyBackup(ctx, s, c, member, params, !noWait)
		}),
	}
	cmd.Flags().StringVar(&member, "member", "", "member that runs the test (default: any with enough disk space)")
	cmd.Flags().StringVar(&params.Repo, "repo", "", "repository (default: the one with the newest backup)")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the test has started")
	return cmd
}

func (a *app) verifyBackup(
	ctx context.Context, s *session, c *cluster.State, member string, params verify.Params, wait bool,
) (err error) {
	var started feature.Record
	if member == "" {
		started, err = s.StartOnAnyMember(ctx, c, verify.Kind, params)
	} else {
		named, unknown := admin.SelectMembers(c, []string{member}, "")
		if unknown != nil {
			return unknown
		}
		started, err = s.StartOperation(ctx, named[0], verify.Kind, params)
	}
	if err != nil {
		return err
	}
	if !wait {
		return a.result(started, "Success: started the test restore on member %s as operation %d",
			started.Member, started.ID)
	}
	r, err := operationResult[verify.Result](ctx, a, s, started)
	if err != nil {
		return err
	}
	seconds := func(s float64) any { return roundDuration(time.Duration(s * float64(time.Second))) }
	probe := "none is configured"
	if r.Probed {
		probe = "returned true"
	}
	return a.result(r,
		"Success: member %s restored backup %s from %s\n  Files: %s in %s\n  WAL:   %s in %s\n  Probe: %s",
		started.Member, r.Backup, r.Repo, humanize.IBytes(uint64(r.RestoredBytes)), seconds(r.RestoreSeconds),
		humanize.IBytes(uint64(r.WALBytes)), seconds(r.ReplaySeconds), probe)
}

// operationResult follows an operation and decodes its result.
func operationResult[T any](ctx context.Context, a *app, s *session, started feature.Record) (result T, err error) {
	r, err := a.followOperation(ctx, s.Client, started)
	if err != nil {
		return result, err
	}
	if err := json.Unmarshal(r.Result, &result); err != nil {
		return result, fmt.Errorf("could not decode the result of operation %d: %w", r.ID, err)
	}
	return result, nil
}
