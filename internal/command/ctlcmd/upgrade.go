package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
)

type upgradeOptions struct {
	to                   int
	method, keepMember   string
	keepStandby          bool
	discardUnlogged      bool
	trustFunctions       bool
	check, force, noWait bool
}

func newUpgradeCmd(a *app) *cobra.Command {
	var opt upgradeOptions
	cmd := &cobra.Command{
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
		Args: optionalCluster(), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if opt.to <= 0 {
				return errhint.With(usagef("--to: expected a major version, such as 18"),
					"for usage, run: pghactl upgrade --help")
			}
			if err := majorupgrade.Method(opt.method).Validate(); err != nil {
				return errhint.With(usagef("--method: %v", err), "for usage, run: pghactl upgrade --help")
			}
			return a.upgrade(cmd.Context(), firstArg(args), opt)
		},
	}
	cmd.Flags().IntVar(&opt.to, "to", 0, "`major` version to upgrade to")
	cmd.Flags().StringVar(&opt.method, "method", string(majorupgrade.Link),
		"`mode` of pg_upgrade: link, or clone (needs reflinks)")
	cmd.Flags().BoolVar(&opt.check, "check", false, "only check whether the upgrade is possible")
	cmd.Flags().BoolVar(&opt.noWait, "no-wait", false, "return as soon as the upgrade has started")
	cmd.Flags().BoolVar(&opt.keepStandby, "keep-standby", false, "keep one standby on the old version, for a revert")
	cmd.Flags().StringVar(&opt.keepMember, "keep-member", "", "like --keep-standby, with the standby's `name`")
	cmd.Flags().BoolVar(&opt.discardUnlogged, "discard-unlogged", false,
		"agree that unlogged tables and sequences are reset")
	cmd.Flags().BoolVar(&opt.trustFunctions, "trust-functions", false,
		"let ordinary roles' functions run as a superuser, also in --check")
	addForceFlag(cmd, &opt.force)
	cmd.AddCommand(newUpgradeFinishCmd(a), newUpgradeRevertCmd(a))
	return cmd
}

func (a *app) upgrade(ctx context.Context, name string, opt upgradeOptions) error {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	leaders, err := admin.SelectMembers(c, nil, "leader")
	if err != nil {
		return err
	}
	params := majorupgrade.Params{
		To: opt.to, Method: majorupgrade.Method(opt.method), KeepStandby: opt.keepStandby, KeepMember: opt.keepMember,
		DiscardUnlogged: opt.discardUnlogged, TrustFunctions: opt.trustFunctions,
	}
	var shown []cluster.Problem
	if opt.check || !opt.force { // the upgrade repeats the check
		check := params
		check.Check = true
		started, err := s.StartOperation(ctx, leaders[0], majorupgrade.Kind, check)
		if err != nil {
			return err
		}
		r, err := operationResult[majorupgrade.Result](ctx, a, s, started)
		if err != nil {
			return err
		}
		if r.Blocked() {
			r.FailedObjects, err = admin.Get[[]majorupgrade.FailedObject](ctx, s.Client, leaders[0], time.Minute,
				majorupgrade.FailedObjectsPath)
			if err != nil {
				a.env.infof("could not list the objects that the new version rejects: %v", err)
			}
		}
		if opt.check || r.Blocked() {
			return a.printUpgradeCheck(c.Scope, r)
		}
		summary := fmt.Sprintf("upgrade from PostgreSQL %d to %d%s%s",
			r.From, r.To, upgradeForecast(r), upgradeFindings(r))
		if err := a.confirmAction(c, false, summary, continuePrompt); err != nil {
			return err
		}
		shown, params.KeepMember = r.Findings, r.Kept
	}
	started, err := s.StartOperation(ctx, leaders[0], majorupgrade.Kind, params)
	if err != nil {
		return err
	}
	if opt.noWait {
		return a.result(started, "Success: started the upgrade on member %s as operation %d",
			started.Member, started.ID)
	}
	r, err := operationResult[majorupgrade.Result](ctx, a, s, started)
	if err != nil {
		return errhint.With(err, "to see the state of the cluster, run: pghactl list %s", c.Scope)
	}
	outage := ""
	if r.OutageSeconds > 0 {
		outage = fmt.Sprintf("; writes stopped for %s",
			roundDuration(time.Duration(r.OutageSeconds*float64(time.Second))))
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
	return a.result(r, "Success: cluster %s runs PostgreSQL %d%s%s", c.Scope, r.To, outage, upgradeFindings(news))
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
	outage := time.Duration(r.PredictedOutageSeconds * float64(time.Second)).Round(time.Second)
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
