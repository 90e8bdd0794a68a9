package declaration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
)

// ApplyPlan is the difference between a declaration and a cluster.
type ApplyPlan struct {
	Plan
	// Before and After are the dynamic configuration, without the record of the last declaration.
	Before, After map[string]any

	declaration *config.Declaration
	write       map[string]any // the new dynamic configuration; nil if it is unchanged
}

// Drops reports whether the plan drops a role or a database.
func (p *ApplyPlan) Drops() bool {
	return slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Action == Drop })
}

// RefusedDeclaration returns the error for a declaration with the given mistakes, one per line.
func RefusedDeclaration(mistakes string) error {
	return fmt.Errorf("could not apply the declaration; nothing was changed\n  %s",
		strings.ReplaceAll(mistakes, "\n", "\n  "))
}

// PlanApply validates a declaration against the cluster and returns its plan. It changes nothing.
func PlanApply(
	ctx context.Context, c *admin.Client, state *cluster.State, d *config.Declaration,
) (_ *ApplyPlan, err error) {
	plan := &ApplyPlan{Plan: Plan{Changes: []Change{}}, declaration: d}
	if d.HasObjects() {
		if plan.Plan, err = request(ctx, c, state, Request{Declaration: d, DryRun: true}); err != nil {
			return nil, err
		}
	}
	if d.Settings == nil {
		return plan, nil
	}
	return plan, planSettings(ctx, c, state, plan)
}

func request(ctx context.Context, c *admin.Client, state *cluster.State, req Request) (Plan, error) {
	plan, err := admin.PostToLeader[Plan](ctx, c, state, ApplyTimeout, Path, req)
	if refusal, ok := errors.AsType[*admin.RefusalError](err); ok && refusal.Status == http.StatusUnprocessableEntity {
		err = RefusedDeclaration(refusal.Text)
	}
	return plan, err
}

func planSettings(ctx context.Context, c *admin.Client, state *cluster.State, plan *ApplyPlan) (err error) {
	d, raw := plan.declaration, state.Config.Raw
	if len(raw) == 0 {
		return errhint.With(errors.New("the cluster has no dynamic configuration yet"),
			"retry when pghactl list shows a leader")
	}
	// The record of the last declaration belongs to the members if they have one. This is then a manual change.
	if !slices.ContainsFunc(state.Members, func(m cluster.Member) bool { return m.DeclaredID != "" }) {
		raw, _, err = config.Declare(raw, d.Settings)
	}
	if err == nil {
		raw, _, err = config.Patch(raw, d.Settings) // unlike Declare, this reverts manual changes
	}
	if err != nil {
		return fmt.Errorf("could not read the dynamic configuration: %w", err)
	}
	// Both documents have just been parsed.
	plan.Before, _ = admin.ParseConfig(state.Config.Raw)
	plan.After, _ = admin.ParseConfig(raw)
	if !reflect.DeepEqual(plan.Before, plan.After) {
		plan.write, _ = admin.ParseConfig(raw)
		warnings, err := c.CheckConfig(ctx, state, plan.write, true)
		if err != nil {
			return refusedSetting(d, err)
		}
		for _, w := range warnings {
			plan.Warnings = append(plan.Warnings, w.String())
		}
	}
	config.RemoveDeclarationRecord(plan.Before)
	config.RemoveDeclarationRecord(plan.After)
	return nil
}

// refusedSetting adds the line to an error of CheckConfig.
func refusedSetting(d *config.Declaration, err error) error {
	rejected, ok := errors.AsType[*admin.ConfigError](err)
	if !ok {
		return err
	}
	text := rejected.Message
	if origin := d.Origins["settings."+rejected.Path]; origin != "" {
		text = fmt.Sprintf("settings.%s (%s)", text, origin)
	}
	return errhint.With(RefusedDeclaration(text), "%s", errhint.Of(err))
}

// Apply carries out a plan of PlanApply: first the roles and databases, then the settings. It adds to plan.Warnings.
func Apply(ctx context.Context, c *admin.Client, state *cluster.State, plan *ApplyPlan) error {
	if len(plan.Changes) > 0 {
		done, err := request(ctx, c, state, Request{Declaration: plan.declaration, Approved: plan.Changes})
		if err != nil {
			return err
		}
		plan.Warnings = append(plan.Warnings, done.Warnings...)
	}
	if plan.write == nil {
		return nil
	}
	if err := c.ReplaceConfig(ctx, state, plan.write); err != nil {
		return fmt.Errorf("could not apply the settings: %w", err)
	}
	return nil
}
