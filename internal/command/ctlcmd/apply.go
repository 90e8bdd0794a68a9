package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/declaration"
)

// errDrift is the result of a dry run that found differences. It results in exitDrift.
var errDrift = errors.New("the cluster differs from the declaration")

type applyOptions struct {
	file   string
	dryRun bool
}

// applyResult is the structured output of apply.
type applyResult struct {
	Cluster string `json:"cluster"`
	Differs bool   `json:"differs"`
	Applied bool   `json:"applied"`
	declaration.Plan
}

func newApplyCmd(a *app) *cobra.Command {
	var opt applyOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "apply -f FILE [CLUSTER]",
		Short: "Apply a file of roles and databases",
		Long: `Compare the cluster with a declaration, show the differences, and apply them. Roles and databases
that the file does not list are never changed. Only "state: absent" drops one, after a prompt.

  roles:     [{name: shop, password: generate}, {name: report, in: [pg_read_all_data]}]
  databases: [{name: shop, owner: shop, extensions: [pg_trgm], init_sql: shop.sql}]

With --dry-run, the exit status is 0 if nothing differs and 3 otherwise.`,
		Example: `  pghactl apply -f cluster.yml
  pghactl apply -f cluster.yml --dry-run`,
		PreRunE: func(*cobra.Command, []string) error {
			if opt.file == "" {
				return errhint.With(usagef("apply needs a file"), "for example: pghactl apply -f cluster.yml")
			}
			return nil
		},
	})
	cmd.Flags().StringVarP(&opt.file, "file", "f", "", "declaration file, or - for standard input")
	cmd.Flags().BoolVar(&opt.dryRun, "dry-run", false, "only show the differences")
	return a.withForce(cmd)
}

func (opt *applyOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	text, err := s.readSource(opt.file)
	if err != nil {
		return err
	}
	d, err := config.ParseDeclaration(opt.file, text, config.ReadRelativeTo(opt.file))
	if err != nil {
		return declaration.RefusedDeclaration(err.Error())
	}
	plan, err := declaration.PlanApply(ctx, s.Client, c, d)
	if err != nil {
		return err
	}
	result := applyResult{Cluster: c.Scope, Differs: len(plan.Changes) > 0, Plan: plan}
	s.printApplyPlan(plan.Changes)
	if result.Differs && !opt.dryRun {
		s.force = s.force || !plan.Drops()
		if err := s.confirm("Drop these objects from cluster " + c.Scope + "?"); err != nil {
			return err
		}
		warnings, err := declaration.Apply(ctx, s.Client, c, d, plan.Changes)
		if err != nil {
			return err
		}
		result.Warnings = append(result.Warnings, warnings...)
		result.Applied = true
	}
	return s.printApplyResult(result)
}

func (a *app) printApplyPlan(changes []declaration.Change) {
	if a.structured() {
		return
	}
	w := a.env.colored(a.env.stdout)
	colors := map[declaration.Action]color{declaration.Create: green, declaration.Alter: yellow, declaration.Drop: red}
	for _, change := range changes {
		fmt.Fprintln(w, paint(w, colors[change.Action], change.String()))
	}
}

// printApplyResult returns errDrift if there are differences that were not applied.
func (a *app) printApplyResult(r applyResult) error {
	for _, warning := range r.Warnings {
		a.env.infof("warning: %s", warning)
	}
	for _, role := range r.Unavailable {
		a.env.infof("warning: the leader does not have the password of role %s, which remains valid", role)
		a.env.infof("hint: to set a new one, run: pghactl rotate-password %s", role)
	}
	switch {
	case !r.Differs:
		return a.result(r, "Nothing to do")
	case !r.Applied:
		return errors.Join(a.result(r, "Dry run: nothing was changed"), errDrift)
	}
	summary := []string{"Applied"}
	for _, role := range slices.Sorted(maps.Keys(r.Credentials)) {
		summary = append(summary, fmt.Sprintf("Credentials of %s: %s", role, r.Credentials[role]))
	}
	return a.result(r, "%s", strings.Join(summary, "\n"))
}
