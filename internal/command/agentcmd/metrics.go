package agentcmd

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/usage"
)

// addUsage registers the measurement of disk space, retained WAL and lag, and the metric of missing members.
func (p *parts) addUsage(host *feature.Host, c *config.Config) {
	sampler := &usage.Sampler{DataDir: c.PostgreSQL.DataDir, State: p.agent.State, WaitingWAL: p.waitingWAL, Publish: p.rest.SetUsage}
	host.AddService(feature.Service{Name: "disk usage and lag", Run: sampler.Run})
	p.registry.MustRegister(usage.Collector(p.rest.Usage), newMemberCollector(p.agent))
}

// timedStore measures the store requests that the lease and a failover depend on.
type timedStore struct {
	dcs.Store
	read, write, renew prometheus.Observer
}

func newTimedStore(store dcs.Store, registry prometheus.Registerer) timedStore {
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "pgha_dcs_request_duration_seconds",
		Help:    "Duration of the agent's requests to the consensus store, including failed ones.",
		Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5},
	}, []string{"request"})
	registry.MustRegister(durations)
	return timedStore{store, durations.WithLabelValues("read"), durations.WithLabelValues("write"), durations.WithLabelValues("renew")}
}

func observeSince(o prometheus.Observer, start time.Time) { o.Observe(time.Since(start).Seconds()) }

func (s timedStore) Load(ctx context.Context) (dcs.Snapshot, error) {
	defer observeSince(s.read, time.Now())
	return s.Store.Load(ctx)
}

func (s timedStore) Prove(ctx context.Context) (dcs.Proof, error) {
	defer observeSince(s.read, time.Now())
	return s.Store.Prove(ctx)
}

func (s timedStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	defer observeSince(s.write, time.Now())
	return s.Store.Apply(ctx, txn)
}

func (s timedStore) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	defer observeSince(s.renew, time.Now())
	return s.Store.KeepAlive(ctx, id)
}

// memberCollector exports which members are missing from the store.
type memberCollector struct {
	desc  *prometheus.Desc
	agent *agent.Agent
}

func newMemberCollector(a *agent.Agent) memberCollector {
	help := "1 for a member that is expected but not registered in the consensus store, 0 for a registered one."
	return memberCollector{prometheus.NewDesc("pgha_member_missing", help, []string{"member"}, nil), a}
}

// Describe implements prometheus.Collector.
func (c memberCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector. An agent that is cut off from the store exports nothing, because its view
// would contradict those of the others.
func (c memberCollector) Collect(ch chan<- prometheus.Metric) {
	published := c.agent.State()
	if published.ViewUntil <= c.agent.Now() {
		return
	}
	state, missing := cluster.Decode(c.agent.StoreSnapshot(), published.Scope), map[string]float64{}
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
