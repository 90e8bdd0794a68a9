package backup

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// collector exports the state of the schedule. Every member reports the same values, so that a failover leaves no hole
// in a graph or an alert.
type collector struct {
	m                                            *Manager
	success, failure, duration, window, lastFull *prometheus.Desc
}

// Collector returns the metrics of backups and scheduled jobs. Collecting them performs no I/O.
func (m *Manager) Collector() prometheus.Collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	return collector{
		m: m,
		success: desc("pgha_backup_last_success_timestamp_seconds",
			"End of the last successful run, by kind of job. 0 if there was none.", "kind"),
		failure: desc("pgha_backup_last_failure_timestamp_seconds",
			"End of the last failed run, by kind of job. 0 if there was none.", "kind"),
		duration: desc("pgha_backup_last_duration_seconds", "Duration of the last successful run, by kind of job.",
			"kind"),
		window: desc("pgha_backup_window_start_timestamp_seconds", "Oldest time that can be restored, by repository.",
			"repo"),
		lastFull: desc("pgha_backup_last_full_timestamp_seconds", "End of the newest full backup, by repository.",
			"repo"),
	}
}

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.success, c.failure, c.duration, c.window, c.lastFull} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	seconds := func(t time.Time) float64 { return float64(max(0, t.Unix())) }
	s := readState(c.m.host.Snapshot())
	kinds := map[string]JobStatus{}
	for _, j := range s.Jobs {
		last := kinds[j.Kind]
		if j.LastSuccess.After(last.LastSuccess) {
			last.LastSuccess, last.Seconds = j.LastSuccess, j.Seconds
		}
		if j.LastFailure.After(last.LastFailure) {
			last.LastFailure = j.LastFailure
		}
		kinds[j.Kind] = last
	}
	for kind, j := range kinds {
		gauge(c.success, seconds(j.LastSuccess), kind)
		gauge(c.failure, seconds(j.LastFailure), kind)
		gauge(c.duration, j.Seconds, kind)
	}
	for name, r := range s.Repos {
		if !r.WindowStart.IsZero() {
			gauge(c.window, seconds(r.WindowStart), name)
		}
		gauge(c.lastFull, seconds(r.LastFull), name)
	}
}
