package agent

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

// problemCollector exports pgha_problem. A series exists only while its problem does.
type problemCollector struct {
	desc     *prometheus.Desc
	problems func() []problem.Problem
}

func newProblemCollector(problems func() []problem.Problem) problemCollector {
	help := "Current problems of this member and of the cluster as a whole, by code and severity."
	labels := []string{"code", "severity", "service", "peer"}
	return problemCollector{prometheus.NewDesc("pgha_problem", help, labels, nil), problems}
}

// Describe implements prometheus.Collector.
func (c problemCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector.
func (c problemCollector) Collect(ch chan<- prometheus.Metric) {
	counts := map[[4]string]float64{}
	for _, p := range c.problems() {
		peer := strings.ToValidUTF8(p.Peer, "?") // it comes from the store, and an invalid label would panic
		counts[[4]string{string(p.Code), string(p.Severity), string(p.Service), peer}]++
	}
	for labels, n := range counts {
		ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, n, labels[:]...)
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
