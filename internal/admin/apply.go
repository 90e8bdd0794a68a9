package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/declaration"
	"github.com/pgha/pgha/internal/feature/passwords"
	"github.com/pgha/pgha/internal/restapi"
)

// ApplyPlan is the difference between a declaration and a cluster.
type ApplyPlan struct {
	declaration.Plan
	// Before and After are the dynamic configuration, without the record of the last declaration.
	Before, After map[string]any

	declaration *config.Declaration
	write       map[string]any // the new dynamic configuration; nil if it is unchanged
}

// Drops reports whether the plan drops a role or a database.
func (p *ApplyPlan) Drops() bool {
	return slices.ContainsFunc(p.Changes, func(c declaration.Change) bool { return c.Action == declaration.Drop })
}

// RefusedDeclaration returns the error for a declaration with the given mistakes, one per line.
func RefusedDeclaration(mistakes string) error {
	return fmt.Errorf("could not apply the declaration; nothing was changed\n  %s", strings.ReplaceAll(mistakes, "\n", "\n  "))
}

// PlanApply validates a declaration against the cluster and returns its plan. It changes nothing.
func (c *Client) PlanApply(ctx context.Context, state *cluster.State, d *config.Declaration) (*ApplyPlan, error) {
	plan := &ApplyPlan{Plan: declaration.Plan{Changes: []declaration.Change{}}, declaration: d}
	if d.HasObjects() {
		err := c.callLeader(ctx, state, declaration.ApplyTimeout, declaration.Path,
			declaration.Request{Declaration: d, DryRun: true}, &plan.Plan)
		if err != nil {
			return nil, err
		}
	}
	if d.Settings == nil {
		return plan, nil
	}
	return plan, c.planSettings(ctx, state, plan)
}

func (c *Client) planSettings(ctx context.Context, state *cluster.State, plan *ApplyPlan) (err error) {
	d, raw := plan.declaration, state.Config.Raw
	if len(raw) == 0 {
		return WithHint(errors.New("the cluster has no dynamic configuration yet"), "retry when pghactl list shows a leader")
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
	plan.Before, _ = ParseConfig(state.Config.Raw)
	plan.After, _ = ParseConfig(raw)
	if !reflect.DeepEqual(plan.Before, plan.After) {
		plan.write, _ = ParseConfig(raw)
		warnings, err := c.CheckConfig(ctx, state, plan.write, SeverityStrict)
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

// refusedSetting adds the line to an error of CheckConfig, and removes the hint for the flags of edit-config.
func refusedSetting(d *config.Declaration, err error) error {
	text := strings.TrimSuffix(err.Error(), "; nothing was written")
	path, _, _ := strings.Cut(text, ": ")
	if origin := d.Origins["settings."+path]; origin != "" {
		text = fmt.Sprintf("settings.%s (%s)", text, origin)
	}
	hint, _, _ := strings.Cut(Hint(err), "to write it anyway")
	return WithHint(RefusedDeclaration(text), "%s", hint)
}

// Apply carries out a plan of PlanApply: first the roles and databases, then the settings. It adds to plan.Warnings.
func (c *Client) Apply(ctx context.Context, state *cluster.State, plan *ApplyPlan) error {
	if len(plan.Changes) > 0 {
		var done declaration.Plan
		err := c.callLeader(ctx, state, declaration.ApplyTimeout, declaration.Path,
			declaration.Request{Declaration: plan.declaration, Approved: plan.Changes}, &done)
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

// RotatePassword has the leader change a password.
func (c *Client) RotatePassword(
	ctx context.Context, state *cluster.State, req passwords.RotateRequest,
) (result passwords.Rotation, err error) {
	if leader, found := state.Find(state.Leader.Name); found && req.Password != "" && !strings.HasPrefix(leader.APIURL, "https:") {
		return result, WithHint(errors.New("the REST API has no TLS, so the password would be sent in clear text"),
			"omit --password-file to generate a password, or set pgha.tls")
	}
	err = c.callLeader(ctx, state, passwords.RotateTimeout, passwords.RotatePath, req, &result)
	return result, err
}

// callLeader posts a request that the leader needs at most timeout for, and decodes the response into result.
func (c *Client) callLeader(
	ctx context.Context, state *cluster.State, timeout time.Duration, path string, body, result any,
) error {
	leader, found := state.Find(state.Leader.Name)
	if !found || !state.IsLeader(leader) {
		return withWhyHint(fmt.Errorf("cluster %s has no leader", state.Scope), state.Scope)
	}
	if !leader.IsPgha() {
		return WithHint(fmt.Errorf("the leader %s runs Patroni", leader.Name), "switch over to a member that runs pgha")
	}
	resp, err := c.sendWithin(ctx, timeout+requestTimeout, leader, http.MethodPost, path, body)
	if err != nil {
		return WithHint(fmt.Errorf("no response from the leader %s: %w", leader.Name, err),
			"the request may have been carried out in part; repeating the command is safe")
	}
	text, hint := restapi.ParseFailure(resp.body)
	switch resp.Status {
	case http.StatusOK:
		if err := json.Unmarshal(resp.body, result); err != nil {
			return fmt.Errorf("could not decode the response of the leader %s: %w", leader.Name, err)
		}
		return nil
	case http.StatusUnprocessableEntity:
		return RefusedDeclaration(text)
	case http.StatusConflict:
		return WithHint(errors.New(text), "%s", hint)
	}
	return fmt.Errorf("leader %s: %w", leader.Name, resp.err())
}
