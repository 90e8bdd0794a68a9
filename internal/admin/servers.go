package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

// Shrink lowers pgha.servers after the removal of a member that no server replaces. It reports whether that has ended
// strict mode.
func (c *Client) Shrink(ctx context.Context) (endsStrict bool, _ error) {
	for {
		state, err := c.Load(ctx)
		if err != nil {
			return false, shrinkError(err)
		}
		before, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid one has no count
		n := remainingServers(state)
		if n >= before.Servers {
			return false, nil
		}
		next := config.WithServers(state.Config.Raw, n)
		written, err := c.apply(ctx, dcs.ReplaceConfig(state.Config.ModRevision, next))
		if err != nil {
			return false, shrinkError(err)
		}
		if written {
			after, _, _ := config.ParseDynamic(next) // as valid as before
			return state.Config.StrictSync() && !after.SynchronousModeStrict, nil
		}
	}
}

func shrinkError(err error) error {
	return errhint.With(fmt.Errorf("the member was removed, but pgha.servers could not be lowered: %w", err),
		"set it to the number of remaining servers: pghactl edit-config -s pgha.servers=NUMBER")
}

// remainingServers counts the members that may confirm commits, including those that are down. It returns at least 1.
func remainingServers(state *cluster.State) int {
	n := 0
	for _, m := range state.Cluster.Members {
		if m.Name == state.Leader.Name || !m.Tags.NoSync && !m.Tags.NoStream {
			n++
		}
	}
	if _, registered := state.LeadingMember(); state.Leader.Present && !registered {
		n++
	}
	// The sync key of a strict cluster still names its last standby after that was removed.
	gone, _ := cluster.RemovedMembers.In(state.Snapshot)
	for _, name := range state.MissingMembers() {
		if !slices.ContainsFunc(gone, cluster.SameMember(name)) {
			n++
		}
	}
	return max(n, 1)
}
