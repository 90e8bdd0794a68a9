package monitor

import (
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/feature"
)

// maxSampleAge is the age at which a sample is no longer exported. A hung disk stops the sampler, and old values would
// look like a healthy member.
const maxSampleAge = time.Minute

// usageCollector returns the metrics of the sample that last returns, which may be nil. It performs no I/O.
func usageCollector(last func() *api.Usage) metric.Collector {
	return func(out metric.Scrape) {
		u := last()
		if u == nil || time.Since(u.SampledAt) > maxSampleAge {
			return
		}
		for _, v := range u.Volumes {
			out.Gauge("pgha_disk_size_bytes", "Size of the file system of the data directory or of pg_wal.",
				float64(v.SizeBytes), "volume", v.Name)
			out.Gauge("pgha_disk_free_bytes", "Space that PostgreSQL can still use on that file system.",
				float64(v.FreeBytes), "volume", v.Name)
		}
		for _, s := range u.Slots {
			out.Gauge("pgha_slot_retained_wal_bytes", "WAL that a replication slot retains on this member.",
				float64(s.RetainedBytes), "slot", s.Name)
		}
		out.Gauge("pgha_archive_waiting_wal_bytes", "Size of the WAL segments on this member that wait to be archived.",
			float64(u.ArchiveWaitingBytes))
		if u.Lag != nil {
			out.Gauge("pgha_replication_lag_bytes", "WAL of the leader that this standby has not replayed.",
				float64(u.Lag.Bytes))
			out.Gauge("pgha_replication_lag_seconds",
				"Time since the oldest WAL that this standby has not replayed was observed.", u.Lag.Seconds)
		}
	}
}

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
