package declaration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/config"
)

// Drops reports whether the plan drops a role or a database.
func (p Plan) Drops() bool {
	return slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Action == Drop })
}

// RefusedDeclaration returns the error for a declaration with the given mistakes, one per line.
func RefusedDeclaration(mistakes string) error {
	return fmt.Errorf("could not apply the declaration; nothing was changed\n  %s",
		strings.ReplaceAll(mistakes, "\n", "\n  "))
}

// PlanApply validates a declaration against the cluster and returns its plan. It changes nothing.
func PlanApply(ctx context.Context, c *admin.Client, state *cluster.State, d *config.Declaration) (Plan, error) {
	if !d.HasObjects() {
		return Plan{Changes: []Change{}}, nil
	}
	return request(ctx, c, state, Request{Declaration: d, DryRun: true})
}

func request(ctx context.Context, c *admin.Client, state *cluster.State, req Request) (Plan, error) {
	plan, err := admin.PostToLeader[Plan](ctx, c, state, ApplyTimeout, Path, req)
	if refusal, ok := errors.AsType[*admin.ResponseError](err); ok && refusal.Status == http.StatusUnprocessableEntity {
		err = RefusedDeclaration(refusal.Error())
	}
	return plan, err
}

// Apply makes the changes that PlanApply has returned for d, and returns the leader's warnings.
func Apply(
	ctx context.Context, c *admin.Client, state *cluster.State, d *config.Declaration, approved []Change,
) (warnings []string, err error) {
	done, err := request(ctx, c, state, Request{Declaration: d, Approved: approved})
	return done.Warnings, err
}
