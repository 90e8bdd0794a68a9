package agent

import (
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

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
