package pooler

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
)

// PgBouncer limits the server connections of a pool, a database or a role, but not their total. The proxy enforces
// Config.MaxServers by letting further logins wait. watchPools keeps the pools below it, so that no pool waits for long.

// The settings that determine how many connections the pools hold.
const (
	poolSize    = "default_pool_size"
	idleTimeout = "server_idle_timeout"
	lifetime    = "server_lifetime"
)

const (
	// poolsInterval is close to the interval at which PgBouncer applies its timeouts, and a multiple of idleInterval.
	poolsInterval = 300 * time.Millisecond
	// turnSeconds is how long a connection may be idle, or may exist, while other pools need it.
	turnSeconds = "1"
)

// watchPools adapts the settings to the demand of the pools, until ctx ends. Its query is also the health check, so
// that requests neither wait for the console nor interrupt it.
func (s *Supervisor) watchPools(ctx context.Context) {
	c := &console{endpoint: s.local}
	defer c.close()
	unchanged := share(nil, s.settings, s.config.MaxServers)
	limited := false
	for interval := busyInterval; wait.Sleep(ctx, interval); {
		pools, err := c.query(ctx, "SHOW POOLS")
		s.responds.Store(err == nil || errors.Is(err, errTooLarge))
		s.unused.Store(err == nil && !slices.ContainsFunc(pools, func(pool row) bool { return pool.demand() > 0 }))
		interval = wait.UntilTick(poolsInterval)
		if !s.responds.Load() {
			interval = idleInterval
		}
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

// demand returns the number of server connections that a row of SHOW POOLS has or waits for.
func (r row) demand() int { return r.servers() + int(r.number("sv_login")+r.number("cl_waiting")) }

// share returns the settings with which the rows of SHOW POOLS fit maxServers. The largest pools shrink first. If the
// pools outnumber the connections, they take turns.
func share(pools []row, configured row, maxServers int) row {
	// Cancel requests, the Supervisor's probes and new pools need connections too.
	limit := maxServers - maxServers/32 - 1
	open := 0
	var demands []int
	for _, pool := range pools {
		open += pool.servers() + int(pool.number("sv_login"))
		demands = append(demands, pool.demand())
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
