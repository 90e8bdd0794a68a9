package metric

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

func TestCollector_OmitsOnlyInvalidSeries(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(Collector(func(s Scrape) {
		for _, name := range []string{"a", "\xff", ""} {
			s.Gauge("up", "Up.", 1, "member", name, "role", "r")
		}
		s.Counter("votes_total", "Votes.", 2)
	}))
	w := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).
		ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	const want = `# HELP up Up.
# TYPE up gauge
up{member="",role="r"} 1
up{member="a",role="r"} 1
# HELP votes_total Votes.
# TYPE votes_total counter
votes_total 2
`
	if got := w.Body.String(); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
