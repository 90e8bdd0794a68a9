package agent

import (
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// metrics holds the pgha-specific metrics; package restapi serves the Patroni-compatible ones. All label values come
// from fixed sets: rule IDs, action names and job kinds.
type metrics struct {
	decisions *prometheus.CounterVec
	actions   *prometheus.CounterVec
	jobs      *prometheus.CounterVec
	jobTime   *prometheus.HistogramVec
	loopTime  prometheus.Histogram
	guarded   prometheus.Counter
	lostBytes prometheus.Counter
	lostTxns  prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, version string, done *member.Counters) *metrics {
	if reg == nil {
		reg = prometheus.NewRegistry()
	}
	reg.MustRegister(metric.Collector(func(out metric.Scrape) {
		out.Gauge("pgha_build_info", "Version of the agent.", 1, "version", version)
		out.Gauge("pgha_goroutines", "Number of goroutines of the agent.", float64(runtime.NumGoroutine()))
		out.Counter("pgha_dcs_writes_total", "Number of writes to the DCS, excluding lease renewals.",
			float64(done.Writes.Load()))
		const help = "Number of attempts to renew the lease and verify ownership of the leader key, by result."
		out.Counter("pgha_lease_renewals_total", help, float64(done.RenewalsOK.Load()), "result", result(true))
		out.Counter("pgha_lease_renewals_total", help, float64(done.RenewalsFailed.Load()), "result", result(false))
	}))
	registered := promauto.With(reg)
	return &metrics{
		decisions: registered.NewCounterVec(prometheus.CounterOpts{
			Name: "pgha_decisions_total", Help: "Number of decision changes, by rule.",
		}, []string{"rule"}),
		actions: registered.NewCounterVec(prometheus.CounterOpts{
			Name: "pgha_actions_total", Help: "Number of planned actions, by kind.",
		}, []string{"action"}),
		jobs: registered.NewCounterVec(prometheus.CounterOpts{
			Name: "pgha_jobs_total", Help: "Number of finished local jobs, by kind and result.",
		}, []string{"job", "result"}),
		jobTime: registered.NewHistogramVec(prometheus.HistogramOpts{
			Name: "pgha_job_duration_seconds", Help: "Duration of local jobs.",
			Buckets: []float64{.05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300, 1800},
		}, []string{"job"}),
		loopTime: registered.NewHistogram(prometheus.HistogramOpts{
			Name: "pgha_loop_duration_seconds", Help: "Duration of one iteration of the decision loop.",
			Buckets: []float64{.0005, .001, .005, .025, .1, .5, 2},
		}),
		guarded: registered.NewCounter(prometheus.CounterOpts{
			Name: "pgha_guard_violations_total",
			Help: "Number of plans rejected by the safety guard. A nonzero value indicates a bug.",
		}),
		lostBytes: registered.NewCounter(prometheus.CounterOpts{
			Name: "pgha_rejoin_lost_bytes_total",
			Help: "Bytes of diverged WAL that this member discarded to rejoin the cluster.",
		}),
		lostTxns: registered.NewCounter(prometheus.CounterOpts{
			Name: "pgha_rejoin_lost_transactions_total",
			Help: "Number of transactions in diverged WAL that this member discarded to rejoin the cluster.",
		}),
	}
}

func (m *metrics) decision(p election.Plan) { m.decisions.WithLabelValues(string(p.Rule)).Inc() }
func (m *metrics) GuardRefused()            { m.guarded.Inc() }

func (m *metrics) loop(d time.Duration, actions []election.Action) {
	m.loopTime.Observe(d.Seconds())
	for _, act := range actions {
		m.actions.WithLabelValues(election.ActionName(act)).Inc()
	}
}

func (m *metrics) job(kind election.JobKind, err error, took time.Duration) {
	m.jobs.WithLabelValues(string(kind), result(err == nil)).Inc()
	m.jobTime.WithLabelValues(string(kind)).Observe(took.Seconds())
}

func (m *metrics) DivergedWAL(bytes int64, txns int) {
	m.lostBytes.Add(float64(max(0, bytes)))
	m.lostTxns.Add(float64(max(0, txns)))
}

func result(ok bool) string {
	if ok {
		return "ok"
	}
	return "error"
}

// counters returns the replication and failover counters that restapi exports.
func counters(c *member.Counters) api.Counters {
	return api.Counters{
		VotesCast: c.Votes.Load(), Freezes: c.Freezes.Load(), AbandonedFreezes: c.AbandonedFreezes.Load(),
		QuorumFailovers: c.QuorumFailovers.Load(), FailsafeRoundsOK: c.FailsafeRoundsOK.Load(),
		FailsafeRoundsFailed: c.FailsafeRoundsFailed.Load(), PromisesGiven: c.Promises.Load(),
	}
}

// collectProblems exports pgha_problem. A series exists only while its problem does.
func (a *Agent) collectProblems(out metric.Scrape) {
	const help = "Current problems of this member and of the cluster as a whole, by code and severity."
	counts := map[[4]string]float64{}
	for _, p := range a.exportedProblems() {
		peer := strings.ToValidUTF8(p.Peer, "?") // it comes from the store, and an invalid label would hide the series
		counts[[4]string{string(p.Code), string(p.Severity), string(p.Service), peer}]++
	}
	for key, n := range counts {
		out.Gauge("pgha_problem", help, n, "code", key[0], "severity", key[1], "service", key[2], "peer", key[3])
	}
}

// exportedProblems returns the problems that this member reports, and those that the keys in etcd show for it and for
// the cluster. The latter are left out while etcd is unreachable, because the last snapshot may be out of date.
func (a *Agent) exportedProblems() []problem.Problem {
	var reported []problem.Problem
	if p := a.published.Load(); p != nil {
		reported = p.state.Loop.Problems
	}
	var snapshot dcs.Snapshot
	current := false
	a.facts.With(func(f *server.Facts) { snapshot, current = f.Snapshot, f.Known.Seen && f.StoreErr() == "" })
	if !current {
		return reported
	}
	return cluster.ProblemsOf(cluster.Decode(snapshot, a.opt.Config.Scope), a.name(), reported)
}
