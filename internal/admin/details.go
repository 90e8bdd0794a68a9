package admin

import (
	"context"
	"sync"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/restapi"
)

// Details queries all pgha agents in parallel. The result omits those that do not respond within a second.
func (c *Client) Details(ctx context.Context, state *cluster.State) map[string]restapi.StatusDocument {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	details := map[string]restapi.StatusDocument{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, m := range state.Members {
		wg.Go(func() {
			var d restapi.StatusDocument
			if m.IsPgha() && c.getJSON(ctx, m, "/pgha/status", &d) == nil {
				mu.Lock()
				defer mu.Unlock()
				details[m.Name] = d
			}
		})
	}
	wg.Wait()
	return details
}
