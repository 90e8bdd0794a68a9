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
	"github.com/pgha/pgha/internal/base/versions"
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
	problems := Problems(list)
	for _, p := range problems {
		check := cluster.Check{Severity: problem.Warning, Text: p.Summary}
		if p.Code == PoolerUnavailable && move.At.IsZero() {
			check.Severity = problem.Critical
			check.Hint = p.Remedy + "\nto switch over without pausing the poolers, add --without-poolers"
		}
		checks = append(checks, check)
	}
	if len(list) > 0 && !slices.ContainsFunc(list, func(s Status) bool { return s.State == StateUnavailable }) {
		checks = append(checks, cluster.Check{
			Severity: problem.Info,
			Text:     fmt.Sprintf("all poolers respond (%d)", len(list)),
		})
	}
	return checks
}

// ReplaceProblems replaces the leader's last report on the poolers, which is periodic, with the state in list.
func ReplaceProblems(current []cluster.Problem, list []Status) []cluster.Problem {
	if len(list) == 0 {
		return current
	}
	current = slices.DeleteFunc(current, func(p cluster.Problem) bool {
		ofState := p.Code == PoolerUnavailable || p.Code == PoolerSlowRetry || p.Code == PoolerStalled
		ofVersion := p.Code == problem.UnsupportedVersion && p.Program == versions.PgBouncer
		return ofState || ofVersion
	})
	for _, p := range Problems(list) {
		current = append(current, cluster.Problem{Problem: p})
	}
	return current
}
