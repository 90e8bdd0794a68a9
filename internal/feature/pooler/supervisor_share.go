package pooler

import (
	"context"
	"maps"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
)

// PgBouncer limits the server connections of a pool, a database or a role, but not their total. The proxy enforces
// Config.MaxServers by letting further logins wait. shareServers keeps the pools below it, so that no pool waits for long.

// The settings that determine how many connections the pools hold.
const (
	poolSize    = "default_pool_size"
	idleTimeout = "server_idle_timeout"
	lifetime    = "server_lifetime"
)

const (
	// shareInterval is close to the interval at which PgBouncer applies its timeouts.
	shareInterval = 300 * time.Millisecond
	// turnSeconds is how long a connection may be idle, or may exist, while other pools need it.
	turnSeconds = "1"
)

// shareServers adapts the settings to the demand of the pools, until ctx ends.
func (s *Supervisor) shareServers(ctx context.Context) {
	c := &console{endpoint: s.local}
	defer c.close()
	unchanged := share(nil, s.settings, s.config.MaxServers)
	for limited := false; wait.Sleep(ctx, shareInterval); {
		pools, err := c.query(ctx, "SHOW POOLS")
		want := share(pools, s.settings, s.config.MaxServers)
		fits := maps.Equal(want, unchanged)
		if err != nil || fits && !limited {
			continue
		}
		limited = !fits
		for name, value := range want { // each time, because RELOAD resets them
			if err := c.set(ctx, name, value); err != nil {
				s.log.Debug("could not adapt the size of the pools", zap.Error(err))
				limited = true
			}
		}
	}
}

// share returns the settings with which the rows of SHOW POOLS fit maxServers. The largest pools shrink first. If the
// pools outnumber the connections, they take turns.
func share(pools []row, configured row, maxServers int) row {
	// Cancel requests, the Supervisor's probes and new pools need connections too.
	limit := maxServers - maxServers/32 - 1
	open := 0
	var demands []int
	for _, pool := range pools {
		servers := pool.servers() + int(pool.number("sv_login"))
		open += servers
		demands = append(demands, servers+int(pool.number("cl_waiting")))
	}
	exceeds := func(size int) bool {
		total := 0
		for _, demand := range demands {
			total += min(demand, size)
		}
		return total > limit
	}
	settings := row{
		poolSize: configured[poolSize], idleTimeout: configured[idleTimeout], lifetime: configured[lifetime],
	}
	size := int(configured.number(poolSize))
	if size < 1 || size > maxServers { // zero is unlimited
		size = maxServers
	}
	if !exceeds(size) {
		return settings
	}
	for size > 1 && exceeds(size) {
		size--
	}
	settings[poolSize], settings[idleTimeout] = strconv.Itoa(size), turnSeconds
	// A pool that has shrunk closes only idle connections, and those of a busy one are never idle.
	if open > limit {
		settings[lifetime] = turnSeconds
	}
	return settings
}
