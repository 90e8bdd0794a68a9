package ctlcmd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolling"
	"github.com/pgha/pgha/internal/base/errhint"
)

type restartOptions struct {
	admin.RestartRequest
	scheduled string
	rolling   rollingOptions
}

func newRestartCmd(a *app) *cobra.Command {
	var opt restartOptions
	cmd := a.membersCommand(opt.run, &cobra.Command{
		Use:   "restart [CLUSTER] [MEMBER…]",
		Short: "Restart PostgreSQL on members, one at a time",
		Long: `Restart PostgreSQL on the named members in the order given, or on all members with the leader
last. The command stops at the first failure unless you use --keep-going.

Restarting the leader interrupts writes, but causes a failover only if PostgreSQL does not start.

With --pending, the command first waits until the members have applied the current configuration.
Some settings, such as max_connections, must not be lower on a standby than on the primary. After
they were lowered, --pending therefore restarts the standbys after the leader.

With --rolling, the command shows a plan, restarts each standby and waits until it has caught up,
and then switches over, which restarts the former leader. It restarts the leader in place only if
no switchover can apply the change. It needs a healthy cluster, stops at the first problem, and
prints the command that resumes. Use --upgraded after installing a new minor version.`,
		Example: `  pghactl restart --rolling --pending
  pghactl restart --rolling --upgraded
  pghactl restart node2 node3 --force --wait
  pghactl restart node2 --scheduled 2031-05-04T03:00Z`,
		PreRunE: func(cmd *cobra.Command, _ []string) error { return opt.rolling.checkFlags(cmd) },
	})
	f := cmd.Flags()
	a.addRoleFlag(cmd)
	f.BoolVar(&opt.AnyOne, "any", false, "restart only one of the matching members")
	f.StringVar(&opt.scheduled, "scheduled", "", "time to restart: 2031-05-04T03:00Z, +30m or now")
	f.StringVar(&opt.BelowVersion, "pg-version", "", "only if PostgreSQL is older than this version, such as 15.4")
	f.BoolVar(&opt.OnlyPending, "pending", false, "only members with a pending restart")
	f.StringVar(&opt.StartTimeout, "timeout", "", "seconds that PostgreSQL may take to start")
	f.BoolVar(&opt.KeepGoing, "keep-going", false, "continue with the remaining members after a failure")
	addWithoutPoolersFlag(cmd, &opt.WithoutPoolers)
	opt.rolling.addFlags(cmd)
	addWaitFlags(cmd, &opt.Wait, &opt.WaitTimeout, "the leader accepts writes and each standby is streaming",
		5*time.Minute)
	cmd.Flags().Lookup("wait-timeout").Usage = "time limit; with --rolling, for lack of progress"
	return a.withForce(cmd)
}

func (opt *restartOptions) run(ctx context.Context, s *session, c *cluster.State) (err error) {
	if opt.rolling.enabled {
		return opt.runRolling(ctx, s, c)
	}
	if opt.At, err = parseSchedule(opt.scheduled, s.env.now()); err != nil {
		return err
	}
	opt.Members = s.names
	opt.Role = s.role
	opt.ReplaceSchedule = s.force
	askDefaults := s.interactive() && s.env.ui.policy().promptsForDefaults
	if opt.scheduled == "" && askDefaults {
		if opt.At, err = s.readSchedule("When should the restart take place (e.g. " + s.inAnHour() + ") "); err != nil {
			return err
		}
	}
	if err := s.RefreshPending(ctx, c, opt.RestartRequest); err != nil {
		return err
	}
	members, err := admin.CheckRestart(c, opt.RestartRequest)
	if err != nil {
		return err
	}
	if len(members) == 0 {
		s.env.infof("no member needs a restart")
		return s.finishResults("restart", nil)
	}
	if err := s.confirmRestart(c, members, opt.At); err != nil {
		return err
	}
	if opt.BelowVersion == "" && askDefaults {
		const prompt = "Restart if the PostgreSQL version is less than provided (e.g. 9.5.2)  []"
		if opt.BelowVersion, err = s.readLine(prompt, ""); err != nil {
			return err
		}
	}
	results, err := s.Restart(ctx, c, opt.RestartRequest)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(results, func(r admin.MemberResult) bool { return !r.OK && r.Member == c.Leader.Name }) {
		s.explainBlockedPause(ctx, c)
	}
	return s.finishResults("restart", results)
}

func (a *app) confirmRestart(c *cluster.State, members []cluster.Member, at time.Time) error {
	summary := fmt.Sprintf("restart PostgreSQL on %s, one at a time", cluster.JoinNames(members))
	prompt := a.membersPrompt("restart", members)
	if !at.IsZero() {
		summary = fmt.Sprintf("schedule a restart of %s for %s", cluster.JoinNames(members), at.Format(time.RFC3339))
		prompt = a.env.ui.wording(continuePrompt, areYouSure(fmt.Sprintf("schedule restart of members %s at %s",
			cluster.JoinNames(members), at.Format("2006-01-02 15:04:05-07:00"))))
	}
	if slices.ContainsFunc(members, c.IsLeader) {
		summary += fmt.Sprintf(" (%s is the leader: writes will be interrupted)", c.Leader.Name)
	}
	for _, m := range members {
		summary += prefixed("\n  warning: ", c.BlockWarning(m))
	}
	return a.confirmAction(c, summary, prompt)
}

// rollingOptions holds the flags of restart that belong to --rolling.
type rollingOptions struct {
	enabled, upgraded, dryRun bool
	interval                  time.Duration
}

func (o *rollingOptions) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&o.enabled, "rolling", false, "restart the standbys, then switch over")
	f.BoolVar(&o.upgraded, "upgraded", false, "with --rolling: only members with a newer PostgreSQL installed")
	f.BoolVar(&o.dryRun, "dry-run", false, "with --rolling: only show the plan")
	f.DurationVar(&o.interval, "interval", 3*time.Second, "with --rolling: time between two steps")
}

// checkFlags rejects the flags that would have no effect.
func (o *rollingOptions) checkFlags(cmd *cobra.Command) error {
	for _, name := range []string{"upgraded", "dry-run", "interval"} {
		if !o.enabled && cmd.Flags().Changed(name) {
			return errhint.With(usagef("--%s needs --rolling", name), "add --rolling")
		}
	}
	for _, name := range []string{"role", "any", "scheduled", "pg-version", "timeout", "keep-going"} {
		if o.enabled && cmd.Flags().Changed(name) {
			return errhint.With(usagef("--%s cannot be combined with --rolling", name),
				"select members by name, with --pending or with --upgraded")
		}
	}
	return nil
}

// rollingResult is the documented output of restart --rolling.
type rollingResult struct {
	Cluster   string         `json:"cluster"`
	Steps     []rolling.Step `json:"steps"`
	Completed int            `json:"completed"`
	Warnings  []string       `json:"warnings,omitempty"`
}

func (opt *restartOptions) runRolling(ctx context.Context, s *session, c *cluster.State) error {
	sel := rolling.Selection{Members: s.names, Pending: opt.OnlyPending, Upgraded: opt.rolling.upgraded}
	runner := rolling.Runner{
		Admin: s.Client, Timeout: opt.WaitTimeout, Interval: opt.rolling.interval, WithoutPoolers: opt.WithoutPoolers,
		Requester: s.env.requester(),
	}
	plan, err := runner.Plan(ctx, c, sel)
	if err != nil {
		return fmt.Errorf("%w; nothing was changed", err)
	}
	result := rollingResult{Cluster: c.Scope, Steps: append([]rolling.Step{}, plan.Steps...), Warnings: plan.Warnings}
	if len(plan.Steps) == 0 {
		return s.result(result, "no member needs a restart")
	}
	s.printRollingPlan(c.Scope, plan)
	if opt.rolling.dryRun {
		return s.result(result, "nothing was changed")
	}
	if err := s.confirm(continuePrompt); err != nil {
		return err
	}
	start := s.env.now()
	runner.Started = func(i int) { s.env.infof("[%d/%d] %s", i+1, len(plan.Steps), plan.Steps[i]) }
	if result.Completed, err = runner.Run(ctx, plan); err == nil {
		return s.result(result, "rolling restart of cluster %s completed in %s",
			c.Scope, roundDuration(s.env.now().Sub(start)))
	}
	if err := s.print(result, nil); err != nil {
		return err
	}
	return plan.Stopped(c.Scope, sel, result.Completed, err)
}

func (a *app) printRollingPlan(scope string, plan rolling.Plan) {
	a.env.infof("Rolling restart of cluster %s:", scope)
	for i, step := range plan.Steps {
		paragraph(a.env.stderr, fmt.Sprintf("  %d. ", i+1), step.String()+prefixed(": ", step.Changes))
		if step.Reason != "" {
			paragraph(a.env.stderr, "     because ", step.Reason)
		}
	}
	for _, warning := range plan.Warnings {
		paragraph(a.env.stderr, "WARNING: ", warning)
	}
}
