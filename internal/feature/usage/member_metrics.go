package usage

import (
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/feature"
)

// collectMembers exports which members are missing from the store. An agent that is cut off from the store exports
// nothing, because its view would contradict those of the others.
func collectMembers(env feature.Env, out metric.Scrape) {
	const help = "1 for a member that is expected but not registered in the consensus store, 0 for a registered one."
	published := env.Status()
	if published.ViewUntil <= env.Now() {
		return
	}
	state, missing := cluster.Decode(env.Snapshot(), published.Scope), map[string]float64{}
	for _, name := range state.MissingMembers() {
		missing[name] = 1
	}
	for _, m := range state.Members {
		missing[m.Name] = 0
	}
	for name, value := range missing {
		out.Gauge("pgha_member_missing", help, value, "member", name)
	}
}
