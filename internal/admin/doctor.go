package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/pooler"
)

// Doctor requests the facts of all members in parallel and examines them, within about timeout. state may come from
// Discover.
func (c *Client) Doctor(ctx context.Context, state *cluster.State, timeout time.Duration) doctor.Report {
	responses := make([]doctor.Response, len(state.Members))
	var wg sync.WaitGroup
	for i, m := range state.Members {
		wg.Go(func() {
			r := doctor.Response{Member: m.Name, SentAt: c.opts.Now()}
			facts, err := c.memberFacts(ctx, m, timeout)
			if r.Facts, r.ReceivedAt = facts, c.opts.Now(); err != nil {
				r.Error, r.Hint = err.Error(), Hint(err)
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
		poolers, _ = c.Poolers(ctx, state) // the leader's last report then remains
	})
	current := c.currentProblems(ctx, state, timeout)
	wg.Wait()
	return doctor.Examine(state.Scope, withPoolerProblems(current, poolers), responses)
}

// currentProblems returns the problems that pghactl list shows or, without the store, those that the agents report.
func (c *Client) currentProblems(ctx context.Context, state *cluster.State, timeout time.Duration) []cluster.Problem {
	if !state.WithoutStore() {
		view := c.Status(state)
		c.AddReports(ctx, view)
		return view.Problems
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	current := []cluster.Problem{{Problem: problem.New(problem.EtcdUnreachable, "could not read the cluster from the consensus store").
		WithSeverity(problem.Critical).WithRemedy("restore the store or a majority of its servers")}}
	for _, e := range c.Explain(ctx, state, state.Members, 1) {
		if e.Now != nil {
			for _, p := range e.Now.Problems {
				current = append(current, cluster.Problem{Member: e.Member, Problem: p})
			}
		}
	}
	return current
}

func (c *Client) memberFacts(ctx context.Context, m cluster.Member, timeout time.Duration) (*doctor.Facts, error) {
	if !m.IsPgha() {
		return nil, WithHint(errors.New("it runs Patroni"), "run this command again after migrating the member")
	}
	// The agent gets less time, so that a partial result still arrives.
	resp, err := c.getAuthorized(ctx, timeout, m, doctor.Path+"?timeout="+(timeout*4/5).String())
	if err != nil {
		return nil, err
	}
	if resp.Status != http.StatusOK {
		return nil, resp.err()
	}
	facts := new(doctor.Facts)
	if err := json.Unmarshal(resp.body, facts); err != nil {
		return nil, fmt.Errorf("could not decode its response: %w", err)
	}
	return facts, nil
}
