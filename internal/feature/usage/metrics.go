package usage

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/restapi"
)

// maxSampleAge is the age at which a sample is no longer exported. A hung disk stops the sampler, and old values would
// look like a healthy member.
const maxSampleAge = time.Minute

type collector struct {
	last                                            func() *restapi.Usage
	size, free, slot, archive, lagBytes, lagSeconds *prometheus.Desc
}

// Collector returns the metrics of the sample that last returns, which may be nil. Collecting them performs no I/O.
func Collector(last func() *restapi.Usage) prometheus.Collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	return collector{
		last: last,
		size: desc("pgha_disk_size_bytes", "Size of the file system of the data directory or of pg_wal.",
			"volume"),
		free: desc("pgha_disk_free_bytes", "Space that PostgreSQL can still use on that file system.", "volume"),
		slot: desc("pgha_slot_retained_wal_bytes", "WAL that a replication slot retains on this member.", "slot"),
		archive: desc("pgha_archive_waiting_wal_bytes",
			"Size of the WAL segments on this member that wait to be archived."),
		lagBytes: desc("pgha_replication_lag_bytes", "WAL of the leader that this standby has not replayed."),
		lagSeconds: desc("pgha_replication_lag_seconds",
			"Time since the oldest WAL that this standby has not replayed was observed."),
	}
}

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.size, c.free, c.slot, c.archive, c.lagBytes, c.lagSeconds} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	u := c.last()
	if u == nil || time.Since(u.SampledAt) > maxSampleAge {
		return
	}
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	for _, v := range u.Volumes {
		gauge(c.size, float64(v.SizeBytes), v.Name)
		gauge(c.free, float64(v.FreeBytes), v.Name)
	}
	for _, s := range u.Slots {
		gauge(c.slot, float64(s.RetainedBytes), s.Name)
	}
	gauge(c.archive, float64(u.ArchiveWaitingBytes))
	if u.Lag != nil {
		gauge(c.lagBytes, float64(u.Lag.Bytes))
		gauge(c.lagSeconds, u.Lag.Seconds)
	}
}
