package ctlcmd

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
)

func newUpgradeFinishCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(finishUpgrade, &cobra.Command{
		Use:   "finish [CLUSTER]",
		Short: "Give the kept standby the new version",
		Long: `End an upgrade that was made with --keep-standby. The kept standby gets the new version in the
background, and the upgrade can no longer be reverted.`,
		Example: `  pghactl upgrade finish
  pghactl upgrade finish mycluster --force`,
	}))
}

func finishUpgrade(ctx context.Context, s *session, c *cluster.State) error {
	if err := majorupgrade.RequireRevertible(&c.Cluster); err != nil {
		return err
	}
	u := c.Upgrade
	summary := fmt.Sprintf("replace PostgreSQL %d on %s; the upgrade can then no longer be reverted", u.From, u.Kept)
	if err := s.confirmAction(c, summary, continuePrompt); err != nil {
		return err
	}
	const work = 10 * time.Second // two requests to the consensus store
	ref, err := admin.PostToLeader[majorupgrade.Reference](ctx, s.Client, c, work, majorupgrade.FinishPath,
		majorupgrade.Reference{Upgrade: u.ID})
	if err != nil {
		return err
	}
	return s.result(ref, "Success: the upgrade is finished; %s now gets PostgreSQL %d (see pghactl list)", u.Kept, u.To)
}

type revertOptions struct{ check bool }

func newUpgradeRevertCmd(a *app) *cobra.Command {
	var opt revertOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "revert [CLUSTER]",
		Short: "Return to the old version, and discard all commits since the upgrade",
		Long: `Return to the standby that pghactl upgrade --keep-standby has kept on the old version.
EVERY COMMIT SINCE THE UPGRADE IS DISCARDED. The command first shows which ones these are.
Clients can commit until the new version shuts down, so the result has the final count.

The new version keeps running until the kept standby has started. That standby then becomes the
leader, and the other members are cloned from it. This also works if the cluster has no leader.

The revert continues if this command is interrupted.`,
		Example: `  pghactl upgrade revert --check
  pghactl upgrade revert
  pghactl upgrade revert mycluster --force -o json`,
	})
	cmd.Flags().BoolVar(&opt.check, "check", false, "only show which commits would be discarded")
	a.addNoWaitFlag(cmd, "revert")
	return a.withForce(cmd)
}

func (opt *revertOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	r, err := majorupgrade.PlanRevert(c)
	if err != nil {
		return err
	}
	if leader, ok := c.LeadingMember(); ok {
		commits, err := admin.Get[majorupgrade.Commits](ctx, s.Client, leader, majorupgrade.CommitsTimeout,
			majorupgrade.CommitsPath)
		if err == nil {
			r.Discarded = commits
		} else {
			s.env.infof("could not count the commits on %s: %v", leader.Name, err)
		}
	}
	summary := fmt.Sprintf("return to PostgreSQL %d on %s, and DISCARD every commit of PostgreSQL %d%s",
		r.To, r.Member, r.From, discardedCommits(r))
	summary += "\n  then:    no failover until another member is cloned, which needs disk space for both versions"
	if r.Unprotected {
		summary += "\n  warning: commits do not wait for a standby until that clone is complete"
	}
	if opt.check {
		return s.result(r, "A revert would %s", summary)
	}
	if err := s.confirmAction(c, summary, continuePrompt); err != nil {
		return err
	}
	kept, _ := c.Find(r.Member)
	started, err := s.StartOperation(ctx, kept, majorupgrade.RevertKind, majorupgrade.Reference{Upgrade: c.Upgrade.ID})
	if err != nil || s.noWait {
		return s.printStarted("revert", started, err)
	}
	r = majorupgrade.RevertResult{}
	if _, err := s.follow(ctx, started, &r); err != nil {
		return errhint.With(err, "to see the state of the cluster, run: pghactl list %s", c.Scope)
	}
	return s.result(r, "Success: cluster %s runs PostgreSQL %d again; the commits of PostgreSQL %d are discarded%s",
		c.Scope, r.To, r.From, discardedCommits(r))
}

// discardedCommits formats the commits of the new version on new lines.
func discardedCommits(r majorupgrade.RevertResult) string {
	d := r.Discarded
	count := fmt.Sprintf("at most %d", d.NextXID-d.FirstXID)
	if d.Count != nil {
		count = strconv.FormatInt(*d.Count, 10)
	}
	count += fmt.Sprintf(" below transaction ID %d", d.NextXID)
	switch {
	case d.NextXID == 0:
		count = "unknown, because no primary has responded"
	case d.Final:
		count += ", and no others"
	case r.Reverted:
		count += ", and any later ones, which could not be counted"
	default:
		count += ", and any that follow until the shutdown"
	}
	text := fmt.Sprintf("\n  from:    %s, transaction ID %d\n  commits: %s",
		d.Since.Format(time.RFC3339), d.FirstXID, count)
	if r.DiscardedEnd != "" {
		text += fmt.Sprintf("\n  until:   WAL position %s, in the preserved data of %s", r.DiscardedEnd, r.DiscardedOn)
	}
	return text
}
