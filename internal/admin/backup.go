package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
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
		resp, err := c.getAuthorized(ctx, backup.ListTimeout+storeTimeout, m, backup.Path)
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

// checkBackupTool returns an error if next switches to a backup tool that is missing on a member that may become the
// leader. A member that does not respond reports the problem itself later.
func (c *Client) checkBackupTool(ctx context.Context, state *cluster.State, next []byte) error {
	before, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid configuration names no tool
	after, _, _ := config.ParseDynamic(next)
	program := after.Backup.Program()
	if program == "" || program == before.Backup.Program() {
		return nil
	}
	var lacking []cluster.Member
	for _, m := range state.Members {
		if m.Member.Tags.NoFailover && !state.IsLeader(m) {
			continue
		}
		var tools backup.Tools
		if err := c.getJSON(ctx, m, backup.ToolsPath, &tools); err != nil {
			c.noticef("could not check whether member %s has %s: %s", m.Name, program, err)
		} else if !slices.Contains(tools.Installed, program) {
			lacking = append(lacking, m)
		}
	}
	if len(lacking) == 0 {
		return nil
	}
	return WithHint(fmt.Errorf("pgha.backup: %s is not installed on %s; nothing was written", program, cluster.JoinNames(lacking)),
		"install %s on every member that can become the leader, in the agent's PATH", program)
}
