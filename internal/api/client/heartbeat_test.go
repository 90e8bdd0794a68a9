package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/restapi"
)

// clock returns a clock that both sides share, so a test can compare their times.
func clock() func() election.Instant {
	start := time.Now()
	return func() election.Instant { return time.Hour + time.Since(start) }
}

func TestHeartbeats_EchoReachesLeader(t *testing.T) {
	a := newAgent()
	a.now = clock()
	var confirmed atomic.Int64
	a.heartbeat = func(_ string, _ int64, at election.Instant) { confirmed.Store(int64(at)) }
	url := serve(t, a, nil)
	p := newClient(t, Options{}).Heartbeats(5 * time.Second)
	t.Cleanup(p.Close)
	q := api.HeartbeatQuery{From: "c", Revision: 50, Interval: 10 * time.Millisecond}
	for range 3 {
		timestamp, err := p.Send(t.Context(), AnyMemberAt(url), q)
		if err != nil || confirmed.Load() != int64(q.Echo) || timestamp/q.Interval <= q.Echo/q.Interval {
			t.Fatalf("%+v: got %s, %v; the leader recorded %d", q, timestamp, err, confirmed.Load())
		}
		q.Echo = timestamp
	}
}

// Connections are reused, including TLS connections, and no credentials are sent.
func TestHeartbeats_ReuseConnection(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		var opened atomic.Int64
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") != "" {
				t.Error("credentials were sent")
			}
			fmt.Fprint(w, `{"at":1,"revision":50}`)
		}))
		s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
			if state == http.StateNew {
				opened.Add(1)
			}
		}
		if encrypted {
			s.StartTLS()
		} else {
			s.Start()
		}
		p := newClient(t, Options{Insecure: true, Username: "u", Password: "p"}).Heartbeats(5 * time.Second)
		for range 20 {
			if _, err := p.Send(t.Context(), AnyMemberAt(s.URL), api.HeartbeatQuery{}); err != nil {
				t.Fatal(err)
			}
		}
		if got := opened.Load(); got != 1 {
			t.Errorf("encrypted %v: %d connections for 20 requests, want one", encrypted, got)
		}
		p.Close()
		s.Close()
	}
}

func TestHeartbeats_Errors(t *testing.T) {
	hung, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, but nothing responds
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	responding := func(code int, body string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(code)
			fmt.Fprint(w, body)
		}))
		t.Cleanup(s.Close)
		return s.URL
	}
	p := newClient(t, Options{}).Heartbeats(time.Second)
	t.Cleanup(p.Close)
	for name, tt := range map[string]struct {
		url  string
		kind Kind
	}{
		"hung":               {"http://" + hung.Addr().String(), KindTimeout},
		"refused":            {"http://" + pgtest.FreeAddress(t), KindRefused},
		"proxy":              {responding(503, "no healthy upstream"), KindStatus},
		"unknown route":      {responding(404, `{"error":{}}`), KindStatus},
		"Patroni":            {responding(200, `{"state":"running","role":"primary"}`), KindBadResponse},
		"unhealthy Patroni":  {responding(503, `{"state":"running"}`), KindStatus},
		"nonsense":           {responding(200, "hello"), KindBadResponse},
		"oversized response": {responding(200, strings.Repeat(" ", 1<<20)), KindBadResponse},
	} {
		var e *Error
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := p.Send(ctx, AnyMemberAt(tt.url), api.HeartbeatQuery{}); !errors.As(err, &e) || e.Kind != tt.kind {
			t.Errorf("%s: got %v, want kind %d", name, err, tt.kind)
		}
	}
	if _, err := p.Send(t.Context(), AnyMemberAt("nonsense"), api.HeartbeatQuery{}); err == nil {
		t.Error("invalid address: no error")
	}
	if _, err := p.Send(t.Context(), AnyMemberAt(responding(503, `{"at":1}`)), api.HeartbeatQuery{}); !errors.Is(err, ErrNotLeading) {
		t.Errorf("resigned leader: got %v", err)
	}
}

// BenchmarkHeartbeat measures one exchange, including both sides and the loopback interface.
func BenchmarkHeartbeat(b *testing.B) {
	now := clock()
	a := newAgent()
	a.now = now
	s, err := restapi.New(restapi.Options{Listen: []string{"127.0.0.1:0"}}, a, nil, zap.NewNop())
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = s.Stop(context.Background()) }()
	if err := s.Start(); err != nil {
		b.Fatal(err)
	}
	c, err := New(Options{})
	if err != nil {
		b.Fatal(err)
	}
	p := c.Heartbeats(10 * time.Second)
	defer p.Close()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := p.Send(context.Background(), AnyMemberAt("http://"+s.Addrs()[0]), api.HeartbeatQuery{}); err != nil {
			b.Fatal(err)
		}
	}
}
