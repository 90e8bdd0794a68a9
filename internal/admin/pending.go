package admin

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/election"
)

// pendingTimeout limits PendingRestarts. It is short, because the configuration has already been written.
const pendingTimeout = 5 * time.Second

// PendingRestarts is the result of Client.PendingRestarts. Its JSON form is documented output of pghactl.
type PendingRestarts struct {
	// Members holds, for each member that needs a restart, the parameters that require it.
	Members map[string]map[string]pgoptions.Change `json:"pending_restart,omitempty"`
	// Unconfirmed lists the members that may need a restart: they run Patroni, or did not apply the configuration in
	// time.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
}

// PendingRestarts waits up to five seconds for the running members to apply the stored configuration, and returns those
// that need a restart. It returns an error only if it cannot read the store.
func (c *Client) PendingRestarts(ctx context.Context) (PendingRestarts, error) {
	ctx, cancel := context.WithTimeout(ctx, pendingTimeout)
	defer cancel()
	result := PendingRestarts{Members: map[string]map[string]pgoptions.Change{}}
	state, err := c.Load(ctx)
	if err != nil {
		return result, err
	}
	for _, m := range LeaderFirst(state) {
		if m.State != election.StateRunning {
			continue
		}
		status, err := c.waitApplied(ctx, m.Name, state.Config.ModRevision, 0)
		switch {
		case err != nil || !m.IsPgha():
			result.Unconfirmed = append(result.Unconfirmed, m.Name)
		case status.PendingRestart:
			result.Members[m.Name] = status.PendingReason
		}
	}
	return result, nil
}
