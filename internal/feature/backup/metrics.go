package backup

import (
	"time"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/base/metric"
)

// Collector returns the metrics of backups and scheduled jobs. Collecting them performs no I/O. Every member reports
// the same values, so that a failover leaves no hole in a graph or an alert.
func (m *Manager) Collector() metric.Collector { return m.collect }

func (m *Manager) collect(out metric.Scrape) {
	seconds := func(t time.Time) float64 { return float64(max(0, t.Unix())) }
	s := readState(m.host.Snapshot())
	kinds := map[string]backupclient.JobStatus{}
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
		out.Gauge("pgha_backup_last_success_timestamp_seconds",
			"End of the last successful run, by kind of job. 0 if there was none.",
			seconds(j.LastSuccess), "kind", kind)
		out.Gauge("pgha_backup_last_failure_timestamp_seconds",
			"End of the last failed run, by kind of job. 0 if there was none.", seconds(j.LastFailure), "kind", kind)
		out.Gauge("pgha_backup_last_duration_seconds", "Duration of the last successful run, by kind of job.",
			j.Seconds, "kind", kind)
	}
	for name, r := range s.Repos {
		if !r.WindowStart.IsZero() {
			out.Gauge("pgha_backup_window_start_timestamp_seconds",
				"Oldest time that can be restored, by repository.", seconds(r.WindowStart), "repo", name)
		}
		out.Gauge("pgha_backup_last_full_timestamp_seconds", "End of the newest full backup, by repository.",
			seconds(r.LastFull), "repo", name)
	}
}
