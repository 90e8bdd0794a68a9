package doctor

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/pooler"
)

// Run requests the facts of all members in parallel and examines them, within about timeout. state may come from
// admin.Client.Discover.
func Run(ctx context.Context, c *admin.Client, state *cluster.State, timeout time.Duration) Report {
	responses := make([]Response, len(state.Members))
	var wg sync.WaitGroup
	for i, m := range state.Members {
		wg.Go(func() {
			r := Response{Member: m.Name, SentAt: c.Now()}
			facts, err := memberFacts(ctx, c, m, timeout)
			if r.Facts, r.ReceivedAt = facts, c.Now(); err != nil {
				r.Error, r.Hint = err.Error(), errhint.Of(err)
			} else if state.WithoutStore() { // the name may be an address
				r.Member = facts.Member
			}
			responses[i] = r
		})
	}
	var poolers []pooler.Status
	wg.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		poolers, _ = pooler.List(ctx, c, state) // the leader's last report then remains
	})
	current := currentProblems(ctx, c, state, timeout)
	wg.Wait()
	return Examine(state.Scope, pooler.ReplaceProblems(current, poolers), responses)
}

// currentProblems returns the problems that pghactl list shows or, without the store, those that the agents report.
func currentProblems(
	ctx context.Context, c *admin.Client, state *cluster.State, timeout time.Duration,
) []cluster.Problem {
	if !state.WithoutStore() {
		view := c.Status(state)
		c.AddReports(ctx, view)
		return view.Problems
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	current := []cluster.Problem{{
		Problem: problem.New(problem.EtcdUnreachable, "could not read the cluster from the consensus store").
			WithSeverity(problem.Critical).WithRemedy("restore the store or a majority of its servers"),
	}}
	for _, e := range c.Explain(ctx, state, state.Members, 1) {
		if e.Now != nil {
			for _, p := range e.Now.Problems {
				current = append(current, cluster.Problem{Member: e.Member, Problem: p})
			}
		}
	}
	return current
}

func memberFacts(ctx context.Context, c *admin.Client, m cluster.Member, timeout time.Duration) (*Facts, error) {
	if !m.IsPgha() {
		return nil, errhint.With(errors.New("it runs Patroni"), "run this command again after migrating the member")
	}
	// The agent gets less time, so that a partial result still arrives.
	facts, err := admin.Get[Facts](ctx, c, m, timeout, Path+"?timeout="+(timeout*4/5).String())
	if err != nil {
		return nil, err
	}
	return &facts, nil
}
