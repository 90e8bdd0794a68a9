// Package backupclient lists and starts backups through the agents, and reads the plan of a restore.
package backupclient

import (
	"context"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature"
)

// listMargin is the time that an agent needs in addition to a listing, to read the consensus store.
const listMargin = 10 * time.Second

// Start starts a physical backup on the leader.
func Start(ctx context.Context, c *admin.Client, state *cluster.State, p backupapi.Params) (feature.Record, error) {
	leader, ok := state.LeadingMember()
	if !ok {
		return feature.Record{}, admin.WithWhyHint(fmt.Errorf("cluster %s has no leader to back up", state.Scope),
			state.Scope)
	}
	return c.StartOperation(ctx, leader, backupapi.Kind, p)
}

// List lists the repositories and the scheduled jobs through the first agent that responds, preferably the leader's.
// It waits for as long as that agent is listing.
func List(ctx context.Context, c *admin.Client, state *cluster.State) (Overview, error) {
	failure := errhint.With(fmt.Errorf("cluster %s has no running agent that could list the backups", state.Scope),
		"start an agent, or list the repository with its own tool")
	for _, m := range admin.LeaderFirst(state) {
		o, err := Overview{Pending: true}, error(nil)
		for err == nil && o.Pending {
			o, err = admin.Get[Overview](ctx, c, m, ListTimeout+listMargin, Path)
		}
		if err == nil {
			return o, nil
		}
		failure = fmt.Errorf("could not list the backups through member %s: %w", m.Name, err)
	}
	return Overview{}, failure
}
