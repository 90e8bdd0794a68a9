package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

// listMargin is the time that an agent needs in addition to a listing, to read the consensus store.
const listMargin = 10 * time.Second

// Start starts a physical backup on the leader.
func Start(ctx context.Context, c *admin.Client, state *cluster.State, p Params) (feature.Record, error) {
	leader, ok := state.LeadingMember()
	if !ok {
		return feature.Record{}, admin.WithWhyHint(fmt.Errorf("cluster %s has no leader to back up", state.Scope),
			state.Scope)
	}
	return c.StartOperation(ctx, leader, Kind, p)
}

// List lists the repositories and the scheduled jobs through the first agent that responds, preferably the leader's.
func List(ctx context.Context, c *admin.Client, state *cluster.State) (Overview, error) {
	failure := errhint.With(fmt.Errorf("cluster %s has no running agent that could list the backups", state.Scope),
		"start an agent, or list the repository with its own tool")
	for _, m := range admin.LeaderFirst(state) {
		o, err := admin.Get[Overview](ctx, c, m, ListTimeout+listMargin, Path)
		if err == nil {
			return o, nil
		}
		failure = fmt.Errorf("could not list the backups through member %s: %w", m.Name, err)
	}
	return Overview{}, failure
}

// CheckTool is for admin.Checks. It returns an error if next switches to a backup tool that is missing on a member that
// may become the leader. A member that does not respond reports the problem itself later.
func CheckTool(ctx context.Context, c *admin.Client, state *cluster.State, next []byte) error {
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
		if tools, err := admin.GetPublic[Tools](ctx, c, m, ToolsPath); err != nil {
			c.Noticef("could not check whether member %s has %s: %s", m.Name, program, err)
		} else if !slices.Contains(tools.Installed, program) {
			lacking = append(lacking, m)
		}
	}
	if len(lacking) == 0 {
		return nil
	}
	return errhint.With(
		fmt.Errorf("pgha.backup: %s is not installed on %s; nothing was written", program, cluster.JoinNames(lacking)),
		"install %s on every member that can become the leader, in the agent's PATH", program,
	)
}
