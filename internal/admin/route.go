package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

// With these functions a feature calls its own routes. Each decodes a JSON response of status 200 or 202 into a T, and
// returns a *ResponseError for any other status.

// GetPublic requests a route that needs no credentials, and sends none.
func GetPublic[T any](ctx context.Context, c *Client, m cluster.Member, path string) (T, error) {
	return decode[T](c.send(ctx, m, http.MethodGet, path, nil))
}

// Get requests a route that needs credentials, and waits at most timeout.
func Get[T any](ctx context.Context, c *Client, m cluster.Member, timeout time.Duration, path string) (T, error) {
	return decode[T](sendWith(ctx, c.opts.Agents.DoAuthorized, timeout, m, http.MethodGet, path, nil))
}

// Post sends a request for which the agent needs at most work.
func Post[T any](
	ctx context.Context, c *Client, m cluster.Member, work time.Duration, path string, body any,
) (T, error) {
	return decode[T](c.sendWithin(ctx, work+requestTimeout, m, http.MethodPost, path, body))
}

// PostToLeader is like Post for a request that only the leader can serve, and that is safe to repeat.
func PostToLeader[T any](
	ctx context.Context, c *Client, state *cluster.State, work time.Duration, path string, body any,
) (result T, _ error) {
	leader, found := state.LeadingMember()
	if !found {
		return result, WithWhyHint(fmt.Errorf("cluster %s has no leader", state.Scope), state.Scope)
	}
	if !leader.IsPgha() {
		return result, errhint.With(fmt.Errorf("the leader %s runs Patroni", leader.Name),
			"switch over to a member that runs pgha")
	}
	resp, err := c.sendWithin(ctx, work+requestTimeout, leader, http.MethodPost, path, body)
	if err != nil {
		return result, errhint.With(fmt.Errorf("no response from the leader %s: %w", leader.Name, err),
			"the request may have been carried out in part; repeating the command is safe")
	}
	if resp.Status == http.StatusConflict || resp.Status == http.StatusUnprocessableEntity {
		return result, resp.err() // the reason concerns the request, not the member
	}
	if result, err = decode[T](resp, nil); err != nil {
		return result, fmt.Errorf("leader %s: %w", leader.Name, err)
	}
	return result, nil
}

func decode[T any](resp Response, err error) (result T, _ error) {
	if err != nil {
		return result, err
	}
	if resp.Status != http.StatusOK && resp.Status != http.StatusAccepted {
		return result, resp.err()
	}
	if err := json.Unmarshal(resp.body, &result); err != nil {
		return result, fmt.Errorf("could not decode the response: %w", err)
	}
	return result, nil
}
