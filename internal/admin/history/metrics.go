package history

import "github.com/prometheus/client_golang/prometheus"

func newDurations() *prometheus.HistogramVec {
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "pgha_role_change_duration_seconds",
		Help:    "Time without writes in the role changes that made this member the leader, by cause and phase.",
		Buckets: []float64{.1, .25, .5, 1, 2.5, 5, 15, 60},
	}, []string{"cause", "phase"})
	for _, cause := range Causes() { // increase() misses the first observation of a new series
		durations.WithLabelValues(string(cause), "total")
		for _, phase := range (Phases{}).List() {
			durations.WithLabelValues(string(cause), phase.Name)
		}
	}
	return durations
}
