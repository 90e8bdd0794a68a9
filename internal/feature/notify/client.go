package notify

import (
	"context"
	"slices"
	"sync"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

// RequestTest has each member send a test message to its targets. A member without a target, or whose agent does
// not respond, has one result with an error.
func RequestTest(ctx context.Context, c *admin.Client, members []cluster.Member) []TestResult {
	results := make([][]TestResult, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() {
			if !m.IsPgha() {
				results[i] = []TestResult{{Member: m.Name, Error: "it runs Patroni, which sends no notifications"}}
				return
			}
			var err error
			if results[i], err = admin.Post[[]TestResult](ctx, c, m, SendTimeout, TestPath, struct{}{}); err != nil {
				results[i] = []TestResult{{Member: m.Name, Error: "could not request a test: " + err.Error()}}
			} else if len(results[i]) == 0 {
				results[i] = []TestResult{{Member: m.Name, Error: "pgha.notify has no target"}}
			}
		})
	}
	wg.Wait()
	return slices.Concat(results...)
}
