package restapi

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

// sink is a ResponseWriter that discards its output.
type sink struct {
	header http.Header
	code   int
}

func (s *sink) Header() http.Header         { return s.header }
func (s *sink) Write(b []byte) (int, error) { return len(b), nil }
func (s *sink) WriteHeader(code int)        { s.code = code }

func BenchmarkHealth(b *testing.B) {
	for _, bb := range []struct{ name, method, path string }{
		{"HEAD primary", http.MethodHead, "/primary"},
		{"OPTIONS root", http.MethodOptions, "/"},
		{"GET primary", http.MethodGet, "/primary"},
		{"GET heartbeat", http.MethodGet, "/pgha/heartbeat?from=b&for=50&echo=1000000000000&rtt=400000"},
		{"GET replica with lag", http.MethodGet, "/replica?lag=1MB"},
	} {
		b.Run(bb.name, func(b *testing.B) {
			node := newFakeNode(primaryState).lead(time.Hour)
			s := newTestServer(b, node, nil)
			b.ReportAllocs()
			b.RunParallel(func(pb *testing.PB) {
				r := httptest.NewRequest(bb.method, bb.path, nil)
				w := &sink{header: http.Header{}}
				for pb.Next() {
					s.serve(w, r)
				}
			})
			if n := node.calls.Load(); n != 0 {
				b.Errorf("health checks called the agent %d times", n)
			}
		})
	}
}

// A check without a body must not allocate, so a flood of checks cannot cause garbage collection delays.
func TestHealthCheck_DoesNotAllocate(t *testing.T) {
	s := newTestServer(t, newFakeNode(primaryState).lead(time.Hour), nil)
	r, w := httptest.NewRequest(http.MethodOptions, "/primary", nil), &sink{header: http.Header{}}
	if n := testing.AllocsPerRun(1000, func() { s.serve(w, r) }); n > 0 {
		t.Errorf("got %v allocations per check, want none", n)
	}
}
