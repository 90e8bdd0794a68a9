package pooler

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
)

// outageInterval is how often a stopping pooler checks whether the cluster can commit.
const outageInterval = 500 * time.Millisecond

// awaitOutage returns true as soon as the cluster is known to be unable to commit, and false when ctx ends. The outage
// may last until this host has rebooted, so waiting for the clients would prolong it. A route without a primary is no
// such evidence, because it also occurs during every switchover.
func (s *Supervisor) awaitOutage(ctx context.Context) bool {
	if s.config.TooFewToCommit == nil {
		return false
	}
	c := &console{endpoint: s.local}
	defer c.close()
	for {
		tooFew, err := s.config.TooFewToCommit(ctx)
		// Without an agent the proxy opens no connection, but those to a server that outlives its agent still work.
		if tooFew || err != nil && c.lacksServers(ctx) {
			return ctx.Err() == nil
		}
		if !wait.Sleep(ctx, outageInterval) {
			return false
		}
	}
}

// lacksServers reports whether PgBouncer has clients, and is logged in to no server.
func (c *console) lacksServers(ctx context.Context) bool {
	pools, _ := c.query(ctx, "SHOW POOLS") // a PgBouncer that does not respond is stopped without a wait
	pools = slices.DeleteFunc(pools, func(r row) bool { return r["database"] == consoleDatabase })
	return slices.ContainsFunc(pools, func(r row) bool { return r.number("cl_active")+r.number("cl_waiting") > 0 }) &&
		!slices.ContainsFunc(pools, func(r row) bool { return r.servers() > 0 })
}
