package admin

import (
	"context"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/restapi"
)

// Details queries all pgha agents in parallel. The result is zero for those that do not respond within a second.
func (c *Client) Details(ctx context.Context, state *cluster.State) map[string]restapi.StatusDocument {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	documents := parallel.Map(state.Members, func(m cluster.Member) (d restapi.StatusDocument) {
		if m.IsPgha() {
			d, _ = GetPublic[restapi.StatusDocument](ctx, c, m, "/pgha/status")
		}
		return d
	})
	details := map[string]restapi.StatusDocument{}
	for i, m := range state.Members {
		details[m.Name] = documents[i]
	}
	return details
}
