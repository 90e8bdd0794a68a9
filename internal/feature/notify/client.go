package notify

import (
	"context"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/parallel"
)

// RequestTest has each member send a test message to its targets. A member without a target, or whose agent does
// not respond, has one result with an error.
func RequestTest(ctx context.Context, c *admin.Client, members []cluster.Member) []TestResult {
	results := parallel.Map(members, func(m cluster.Member) []TestResult {
		if !m.IsPgha() {
			return []TestResult{{Member: m.Name, Error: "it runs Patroni, which sends no notifications"}}
		}
		sent, err := admin.Post[[]TestResult](ctx, c, m, SendTimeout, TestPath, struct{}{})
		switch {
		case err != nil:
			return []TestResult{{Member: m.Name, Error: "could not request a test: " + err.Error()}}
		case len(sent) == 0:
			return []TestResult{{Member: m.Name, Error: "pgha.notify has no target"}}
		}
		return sent
	})
	return slices.Concat(results...)
}
