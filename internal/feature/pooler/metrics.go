package pooler

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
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

	up, paused, clients, servers, maxWait, transactions *prometheus.Desc
}

func newCollector(local endpoint) *collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	return &collector{
		console: console{endpoint: local},
		up:      desc("pgha_pooler_up", "1 if PgBouncer responds."),
		paused:  desc("pgha_pooler_paused", "1 while pgha has paused the pools."),
		clients: desc("pgha_pooler_clients", "Client connections.", "database", "state"),
		servers: desc("pgha_pooler_servers", "Server connections.", "database", "state"),
		maxWait: desc("pgha_pooler_max_wait_seconds", "How long the oldest waiting client has waited.",
			"database"),
		transactions: desc("pgha_pooler_transactions_total", "Pooled transactions.", "database"),
	}
}

// Describe sends nothing, which makes the collector unchecked.
func (*collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	pause, err := c.console.marker(ctx)
	pools, poolsErr := c.console.query(ctx, "SHOW POOLS")
	stats, statsErr := c.console.query(ctx, "SHOW STATS")
	lists, listsErr := c.console.query(ctx, "SHOW LISTS")
	if cmp.Or(err, poolsErr, statsErr, listsErr) != nil {
		gauge(c.up, 0)
		return
	}
	gauge(c.up, 1)
	gauge(c.paused, map[bool]float64{true: 1}[pause.pausing()])
	// These have the names of pgbouncer_exporter, which the dashboard uses.
	for _, r := range lists {
		if name := r["list"]; slices.Contains([]string{"pools", "used_clients", "login_clients", "used_servers"},
			name) {
			gauge(prometheus.NewDesc("pgbouncer_"+name, "The row "+name+" of SHOW LISTS.", nil, nil), r.number("items"))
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
		gauge(c.clients, sum["cl_active"], name, "active")
		gauge(c.clients, sum["cl_waiting"], name, "waiting")
		gauge(c.servers, sum["sv_active"], name, "active")
		gauge(c.servers, sum["sv_idle"]+sum["sv_used"]+sum["sv_tested"], name, "idle")
		gauge(c.maxWait, wait, name)
		out <- prometheus.MustNewConstMetric(c.transactions, prometheus.CounterValue, db.number("total_xact_count"),
			name)
	}
}
