package usage

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature"
)

// memberCollector exports which members are missing from the store.
type memberCollector struct {
	desc *prometheus.Desc
	env  feature.Env
}

func newMemberCollector(env feature.Env) memberCollector {
	help := "1 for a member that is expected but not registered in the consensus store, 0 for a registered one."
	return memberCollector{prometheus.NewDesc("pgha_member_missing", help, []string{"member"}, nil), env}
}

// Describe implements prometheus.Collector.
func (c memberCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector. An agent that is cut off from the store exports nothing, because its view
// would contradict those of the others.
func (c memberCollector) Collect(ch chan<- prometheus.Metric) {
	published := c.env.Status()
	if published.ViewUntil <= c.env.Now() {
		return
	}
	state, missing := cluster.Decode(c.env.Snapshot(), published.Scope), map[string]float64{}
	for _, name := range state.MissingMembers() {
		missing[name] = 1
	}
	for _, m := range state.Members {
		missing[m.Name] = 0
	}
	for name, value := range missing {
		// Names come from the store and may be invalid UTF-8, which is an error in a label.
		if metric, err := prometheus.NewConstMetric(c.desc, prometheus.GaugeValue, value, name); err == nil {
			ch <- metric
		}
	}
}
