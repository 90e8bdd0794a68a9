package pooler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
)

// poolersTimeout exceeds the time in which an agent gives up on a pooler that does not respond.
const poolersTimeout = 8 * time.Second

// List returns the connection poolers as the leader sees them or, without a leader, as another member does. The list
// is empty if that member has none in pgha.poolers.
func List(ctx context.Context, c *admin.Client, state *cluster.State) ([]Status, error) {
	members := admin.LeaderFirst(state)
	if len(members) == 0 || !members[0].IsPgha() {
		return nil, errhint.With(errors.New("could not inspect the poolers: the leader does not run pgha"),
			"check the members: pghactl list %s", state.Scope)
	}
	list, err := admin.Get[[]Status](ctx, c, members[0], poolersTimeout, StatusPath)
	if err != nil {
		return nil, fmt.Errorf("could not inspect the poolers: %w", err)
	}
	return list, nil
}

// CheckMove is for admin.Checks. It returns the preflight checks of the poolers. If the leader does not report them, it
// still refuses a switchover for which it cannot pause them.
func CheckMove(ctx context.Context, c *admin.Client, state *cluster.State, move cluster.Move) (checks []cluster.Check) {
	hasPrimary := state.Leader.Present && !state.Config.StandbyCluster
	if move.Failover || move.WithoutPoolers || !hasPrimary {
		return nil
	}
	list, _ := List(ctx, c, state)
	for _, p := range Problems(list) {
		check := cluster.Check{Problem: problem.Problem{Severity: problem.Warning, Summary: p.Summary}}
		if preventsPause(p) && move.At.IsZero() {
			check.Severity = problem.Critical
			check.Remedy = p.Remedy + "\nto switch over without pausing the poolers, add --without-poolers"
		}
		checks = append(checks, check)
	}
	if len(list) > 0 && !slices.ContainsFunc(list, func(s Status) bool { return s.State == StateUnavailable }) {
		checks = append(checks, cluster.Check{Problem: problem.Problem{
			Severity: problem.Info,
			Summary:  fmt.Sprintf("all poolers respond (%d)", len(list)),
		}})
	}
	return checks
}
