package admin

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/notify"
)

// TestNotifications has each member send a test message to its targets. A member without a target, or whose agent does
// not respond, has one result with an error.
func (c *Client) TestNotifications(ctx context.Context, members []cluster.Member) []notify.TestResult {
	results := make([][]notify.TestResult, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() {
			if !m.IsPgha() {
				results[i] = []notify.TestResult{{Member: m.Name, Error: "it runs Patroni, which sends no notifications"}}
				return
			}
			resp, err := c.sendWithin(ctx, notify.SendTimeout+requestTimeout, m, http.MethodPost, notify.TestPath, struct{}{})
			if err == nil && resp.Status != http.StatusOK {
				err = resp.err()
			}
			if err == nil {
				err = json.Unmarshal(resp.body, &results[i])
			}
			if err != nil {
				results[i] = []notify.TestResult{{Member: m.Name, Error: "could not request a test: " + err.Error()}}
			} else if len(results[i]) == 0 {
				results[i] = []notify.TestResult{{Member: m.Name, Error: "pgha.notify has no target"}}
			}
		})
	}
	wg.Wait()
	return slices.Concat(results...)
}
