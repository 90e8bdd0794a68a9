// Package metric exports Prometheus metrics whose values are computed at each scrape.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Collector is a prometheus.Collector that calls a function at each scrape.
type Collector func(Scrape)

// Describe implements prometheus.Collector. It describes nothing, because some metrics are not always present.
func (Collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c Collector) Collect(out chan<- prometheus.Metric) { c(out) }

// Scrape receives the series of one request.
type Scrape chan<- prometheus.Metric

// Gauge sends one series. labels alternates between names and values. It omits a series with invalid UTF-8 in a label,
// which a name from the store may contain.
func (s Scrape) Gauge(name, help string, value float64, labels ...string) {
	s.send(prometheus.GaugeValue, name, help, value, labels)
}

// Counter is like Gauge for a value that only increases.
func (s Scrape) Counter(name, help string, value float64, labels ...string) {
	s.send(prometheus.CounterValue, name, help, value, labels)
}

func (s Scrape) send(kind prometheus.ValueType, name, help string, value float64, labels []string) {
	byName := prometheus.Labels{}
	for i := 0; i < len(labels); i += 2 {
		byName[labels[i]] = labels[i+1]
	}
	if m, err := prometheus.NewConstMetric(prometheus.NewDesc(name, help, nil, byName), kind, value); err == nil {
		s <- m
	}
}
