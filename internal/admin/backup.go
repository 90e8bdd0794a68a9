package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/pgha/pgha/internal/backup"
	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/feature"
)

// StartBackup starts a physical backup on the leader.
func (c *Client) StartBackup(ctx context.Context, state *cluster.State, p backup.Params) (feature.Record, error) {
	leader, ok := state.LeadingMember()
	if !ok {
		return feature.Record{}, withWhyHint(fmt.Errorf("cluster %s has no leader to back up", state.Scope), state.Scope)
	}
	return c.StartOperation(ctx, leader, backup.Kind, p)
}

// Backups lists the repositories and the scheduled jobs through the first agent that responds, preferably the leader's.
func (c *Client) Backups(ctx context.Context, state *cluster.State) (backup.Overview, error) {
	failure := WithHint(fmt.Errorf("cluster %s has no running agent that could list the backups", state.Scope),
		"start an agent, or list the repository with its own tool")
	for _, m := range leaderFirst(state) {
		var o backup.Overview
		resp, err := c.sendWithin(ctx, backup.ListTimeout+storeTimeout, m, http.MethodGet, backup.Path, nil)
		if err == nil && resp.Status != http.StatusOK {
			err = resp.err()
		}
		if err == nil {
			err = json.Unmarshal(resp.body, &o)
		}
		if err == nil {
			return o, nil
		}
		failure = fmt.Errorf("could not list the backups through member %s: %w", m.Name, err)
	}
	return backup.Overview{}, failure
}
