package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
)

type upgradeOptions struct{ majorupgrade.Params }

func newUpgradeCmd(a *app) *cobra.Command {
	var opt upgradeOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "upgrade [CLUSTER] --to MAJOR",
		Short: "Upgrade the cluster to a new major version of PostgreSQL",
		Long: `Upgrade the cluster with pg_upgrade. Both versions must be installed on every member.

The cluster is checked while it keeps running. The check restores the schema into the new version,
names the objects that fail, and predicts the outage. Writes then stop while the leader converts its
data, and poolers hold their clients. Any failure before the commit returns to the old version.

After the commit there is a way back only with --keep-standby: one standby then stays on the old
version until you run pghactl upgrade finish or pghactl upgrade revert.

The upgrade continues if this command is interrupted.`,
		Example: `  pghactl upgrade --to 18 --check
  pghactl upgrade --to 18
  pghactl upgrade --to 18 --keep-standby
  pghactl upgrade --to 18 --method clone
  pghactl upgrade mycluster --to 18 --force -o json`,
		PreRunE: func(*cobra.Command, []string) error {
			if opt.To <= 0 {
				return errhint.With(usagef("--to: expected a major version, such as 18"),
					"for usage, run: pghactl upgrade --help")
			}
			if err := opt.Method.Validate(); err != nil {
				return errhint.With(usagef("--method: %v", err), "for usage, run: pghactl upgrade --help")
			}
			return nil
		},
	})
	cmd.Flags().IntVar(&opt.To, "to", 0, "`major` version to upgrade to")
	cmd.Flags().StringVar((*string)(&opt.Method), "method", string(majorupgrade.Link),
		"`mode` of pg_upgrade: link, or clone (needs reflinks)")
	cmd.Flags().BoolVar(&opt.Check, "check", false, "only check whether the upgrade is possible")
	a.addNoWaitFlag(cmd, "upgrade")
	cmd.Flags().BoolVar(&opt.KeepStandby, "keep-standby", false, "keep one standby on the old version, for a revert")
	cmd.Flags().StringVar(&opt.KeepMember, "keep-member", "", "like --keep-standby, with the standby's `name`")
	cmd.Flags().BoolVar(&opt.DiscardUnlogged, "discard-unlogged", false,
		"agree that unlogged tables and sequences are reset")
	cmd.Flags().BoolVar(&opt.TrustFunctions, "trust-functions", false,
		"let ordinary roles' functions run as a superuser, also in --check")
	cmd.AddCommand(newUpgradeFinishCmd(a), newUpgradeRevertCmd(a))
	return a.withForce(cmd)
}

func (opt *upgradeOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	leaders, err := admin.SelectMembers(c, nil, "leader")
	if err != nil {
		return err
	}
	var shown []cluster.Problem
	if opt.Check || !s.force { // the upgrade repeats the check
		check := opt.Params
		check.Check = true
		var r majorupgrade.Result
		if err := s.runOperation(ctx, leaders[0], majorupgrade.Kind, check, &r); err != nil {
			return err
		}
		if r.Blocked() {
			r.FailedObjects, err = admin.Get[[]majorupgrade.FailedObject](ctx, s.Client, leaders[0], time.Minute,
				majorupgrade.FailedObjectsPath)
			if err != nil {
				s.env.infof("could not list the objects that the new version rejects: %v", err)
			}
		}
		if opt.Check || r.Blocked() {
			return s.printUpgradeCheck(c.Scope, r)
		}
		summary := fmt.Sprintf("upgrade from PostgreSQL %d to %d%s%s",
			r.From, r.To, upgradeForecast(r), upgradeFindings(r))
		if err := s.confirmAction(c, summary, continuePrompt); err != nil {
			return err
		}
		shown, opt.KeepMember = r.Findings, r.Kept
	}
	started, err := s.StartOperation(ctx, leaders[0], majorupgrade.Kind, opt.Params)
	if err != nil || s.noWait {
		return s.printStarted("upgrade", started, err)
	}
	var r majorupgrade.Result
	if _, err := s.follow(ctx, started, &r); err != nil {
		return errhint.With(err, "to see the state of the cluster, run: pghactl list %s", c.Scope)
	}
	outage := ""
	if r.OutageSeconds > 0 {
		outage = "; writes stopped for " + roundSeconds(r.OutageSeconds).String()
	}
	if r.Kept != "" {
		outage += fmt.Sprintf(
			"\n  %s keeps PostgreSQL %d until you run pghactl upgrade finish or pghactl upgrade revert", r.Kept, r.From,
		)
	}
	news := r
	news.Findings = slices.DeleteFunc(slices.Clone(r.Findings), func(f cluster.Problem) bool {
		return slices.ContainsFunc(shown, func(p cluster.Problem) bool {
			return p.Member == f.Member && p.Same(f.Problem)
		})
	})
	return s.result(r, "Success: cluster %s runs PostgreSQL %d%s%s", c.Scope, r.To, outage, upgradeFindings(news))
}

func (a *app) printUpgradeCheck(scope string, r majorupgrade.Result) error {
	verdict := "can"
	if r.Blocked() {
		verdict = "cannot"
	}
	err := a.result(r, "Cluster %s %s be upgraded from PostgreSQL %d to %d%s%s", scope, verdict, r.From, r.To,
		upgradeForecast(r), upgradeFindings(r))
	if err == nil && r.Blocked() {
		err = errors.New("the check failed; nothing was changed")
	}
	return err
}

// upgradeForecast formats the expected outage and the way back, each on a new line, unless the upgrade is blocked.
func upgradeForecast(r majorupgrade.Result) string {
	if r.Blocked() {
		return ""
	}
	back := "not possible; see --keep-standby"
	if r.Kept != "" {
		back = fmt.Sprintf("possible until pghactl upgrade finish; %s keeps PostgreSQL %d", r.Kept, r.From)
	}
	outage := time.Duration(r.PredictedOutageSeconds * float64(time.Second)).Round(time.Second).String()
	if r.PredictedStandbySeconds > 0 {
		outage += fmt.Sprintf(", of which they wait roughly %s for the first standby",
			time.Duration(r.PredictedStandbySeconds)*time.Second)
	}
	return fmt.Sprintf("\n  outage:  writes stop for about %s\n  revert:  %s", outage, back)
}

// upgradeFindings formats the findings, each on new lines.
func upgradeFindings(r majorupgrade.Result) string {
	var b strings.Builder
	for _, f := range r.Findings {
		level := "warning"
		if f.Severity == problem.Critical {
			level = "error"
		}
		fmt.Fprintf(&b, "\n  %-8s %s%s\n           hint: %s", level+":", suffixed(f.Member, ": "), f.Summary, f.Remedy)
	}
	if len(r.FailedObjects) > 0 {
		b.WriteString("\nRejected objects:")
	}
	for _, o := range r.FailedObjects {
		fmt.Fprintf(&b, "\n  %s\n    %s", o, o.Error)
	}
	return b.String()
}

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
	if commits := c.UntilFirstStandby(time.Duration(r.PredictedStandbySeconds) * time.Second); commits != "" {
		summary += "\n           " + commits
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
