package doctor

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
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
	status := c.Inspect(ctx, state)
	wg.Wait()
	return Examine(status, responses)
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
