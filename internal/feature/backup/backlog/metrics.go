package backlog

import "github.com/prometheus/client_golang/prometheus"

// Collector returns the metric of l.
func (l *Limiter) Collector() prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "pgha_archive_dropped_segments_total",
		Help: "WAL segments that this agent dropped without archiving them.",
	}, func() float64 { return float64(l.dropped.Load()) })
}
