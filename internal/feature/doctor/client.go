package doctor

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
)

// Run requests the facts of all members in parallel and examines them. timeout limits the time without progress. state
// may come from admin.Client.Discover.
func Run(ctx context.Context, c *admin.Client, state *cluster.State, timeout time.Duration) Report {
	var status *cluster.View
	var wg sync.WaitGroup
	wg.Go(func() { status = c.Inspect(ctx, state) })
	responses := parallel.Map(state.Members, func(m cluster.Member) Response {
		r := Response{Member: m.Name, SentAt: c.Now()}
		facts, err := memberFacts(ctx, c, m, timeout)
		r.Facts, r.ReceivedAt = facts, c.Now()
		if err != nil {
			r.Error, r.Hint = err.Error(), errhint.Of(err)
		} else if state.WithoutStore() { // the name may be an address
			r.Member = facts.Member
		}
		return r
	})
	wg.Wait()
	return Examine(status, responses)
}

func memberFacts(ctx context.Context, c *admin.Client, m cluster.Member, timeout time.Duration) (*Facts, error) {
	if !m.IsPgha() {
		return nil, errhint.With(errors.New("it runs Patroni"), "run this command again after migrating the member")
	}
	// The agent applies timeout itself, so the request may last as long as the agent responds to others.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for wait.Sleep(ctx, timeout/5) {
			if _, err := admin.Get[struct{}](ctx, c, m, timeout, "/pgha/status"); errors.Is(err, context.DeadlineExceeded) {
				cancel(err)
			}
		}
	}()
	// The agent gets less time, so that a partial result still arrives.
	facts, err := admin.Get[Facts](ctx, c, m, MaxTimeout, Path+"?timeout="+(timeout*4/5).String())
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return &facts, nil
}
