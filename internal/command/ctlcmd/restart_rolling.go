package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/rolling"
)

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
	// The cause is not wrapped, because its hint would replace the command that resumes.
	text := fmt.Sprintf("rolling restart stopped at step %d of %d: %v", result.Completed+1, len(plan.Steps), err)
	return errhint.With(errors.New(text), "%s\nto resume, run: %s",
		cmp.Or(errhint.Of(err), "for details, run: pghactl list "+c.Scope),
		resumeCommand(c.Scope, sel, plan.Remaining(result.Completed)))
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

// resumeCommand returns the command that continues a rolling restart. Conditions skip the completed members; without
// one, the remaining members have to be named.
func resumeCommand(scope string, sel rolling.Selection, remaining []string) string {
	if sel.Pending || sel.Upgraded {
		remaining = sel.Members
	}
	words := append(append([]string{"pghactl restart", scope}, remaining...), "--rolling")
	if sel.Pending {
		words = append(words, "--pending")
	}
	if sel.Upgraded {
		words = append(words, "--upgraded")
	}
	return strings.Join(words, " ")
}
