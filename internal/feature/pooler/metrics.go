package pooler

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/base/metric"
)

func newPauseCounter() *prometheus.CounterVec {
	pauses := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pgha_pooler_pauses_total", Help: "Pauses that the supervisor has ended, by outcome.",
	}, []string{"outcome"})
	for _, o := range []outcome{completed, abandoned, expired} {
		pauses.WithLabelValues(string(o))
	}
	return pauses
}

// collector reads the metrics from the console at each scrape.
type collector struct {
	mu      sync.Mutex
	console console
}

func newCollector(local endpoint) metric.Collector {
	return (&collector{console: console{endpoint: local}}).collect
}

func (c *collector) collect(out metric.Scrape) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	pause, err := c.console.marker(ctx)
	pools, poolsErr := c.console.query(ctx, "SHOW POOLS")
	stats, statsErr := c.console.query(ctx, "SHOW STATS")
	lists, listsErr := c.console.query(ctx, "SHOW LISTS")
	up := cmp.Or(err, poolsErr, statsErr, listsErr) == nil
	out.Gauge("pgha_pooler_up", "1 if PgBouncer responds.", map[bool]float64{true: 1}[up])
	if !up {
		return
	}
	out.Gauge("pgha_pooler_paused", "1 while pgha has paused the pools.", map[bool]float64{true: 1}[pause.pausing()])
	// These have the names of pgbouncer_exporter, which the dashboard uses.
	for _, r := range lists {
		if name := r["list"]; slices.Contains([]string{"pools", "used_clients", "login_clients", "used_servers"},
			name) {
			out.Gauge("pgbouncer_"+name, "The row "+name+" of SHOW LISTS.", r.number("items"))
		}
	}
	// Anybody who can connect can add a database to PgBouncer's lists, but not one with transactions.
	for _, db := range stats {
		name := db["database"]
		if name == consoleDatabase || db.number("total_xact_count") == 0 || strings.ToValidUTF8(name, "") != name {
			continue
		}
		sum, wait := map[string]float64{}, 0.0
		for _, pool := range pools {
			if pool["database"] == name {
				wait = max(wait, pool.number("maxwait")+pool.number("maxwait_us")/1e6)
				for column := range pool {
					sum[column] += pool.number(column)
				}
			}
		}
		out.Gauge("pgha_pooler_clients", "Client connections.", sum["cl_active"], "database", name, "state", "active")
		out.Gauge("pgha_pooler_clients", "Client connections.", sum["cl_waiting"], "database", name, "state", "waiting")
		out.Gauge("pgha_pooler_servers", "Server connections.", sum["sv_active"], "database", name, "state", "active")
		out.Gauge("pgha_pooler_servers", "Server connections.",
			sum["sv_idle"]+sum["sv_used"]+sum["sv_tested"], "database", name, "state", "idle")
		out.Gauge("pgha_pooler_max_wait_seconds", "How long the oldest waiting client has waited.",
			wait, "database", name)
		out.Counter("pgha_pooler_transactions_total", "Pooled transactions.", db.number("total_xact_count"),
			"database", name)
	}
}
