package admin

import (
	"context"
	"sync"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// MemberDetails is what only a member's agent can report: the part of GET /pgha/status that is not in the store.
type MemberDetails struct {
	ServerVersion int            `json:"server_version"` // such as 150004; zero if PostgreSQL does not respond
	Usage         *restapi.Usage `json:"usage"`          // may be nil
	Pgha          struct {
		Job client.PeerJob `json:"job"`
	} `json:"pgha"`
}

// Details queries all pgha agents in parallel. The result omits those that do not respond within a second.
func (c *Client) Details(ctx context.Context, state *cluster.State) map[string]MemberDetails {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	details := map[string]MemberDetails{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, m := range state.Members {
		wg.Go(func() {
			var d MemberDetails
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
