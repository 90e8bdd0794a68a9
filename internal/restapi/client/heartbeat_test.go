package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/restapi"
)

// clock returns a clock that both sides share, so a test can compare their times.
func clock() func() election.Instant {
	start := time.Now()
	return func() election.Instant { return time.Hour + time.Since(start) }
}

// slowProxy forwards connections to addr with the given delay in each direction.
func slowProxy(t *testing.T, addr string, outbound, back time.Duration) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var open sync.WaitGroup
	pass := func(from, to net.Conn, delay time.Duration) {
		defer to.Close()
		buffer := make([]byte, 64<<10)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			time.Sleep(delay) // simulated network latency
			if _, err := to.Write(buffer[:n]); err != nil {
				return
			}
		}
	}
	open.Go(func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", addr)
			if err != nil {
				_ = in.Close()
				return
			}
			open.Go(func() { pass(in, out, outbound) })
			open.Go(func() { pass(out, in, back) })
		}
	})
	t.Cleanup(func() { _ = l.Close(); open.Wait() })
	return l.Addr().String()
}

// The time that the leader derives must never be later than the true send time, regardless of the latency in either
// direction. The voter's timeout starts when it sends the request.
func TestHeartbeats_SendTimeIsNeverOverestimated(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct{ outbound, back time.Duration }{{0, 0}, {60 * ms, 0}, {0, 60 * ms}, {40 * ms, 20 * ms}} {
		t.Run(fmt.Sprintf("%s out, %s back", tt.outbound, tt.back), func(t *testing.T) {
			now := clock()
			a := newAgent()
			a.now = now
			type report struct {
				from             string
				revision         int64
				sentAt, reported election.Instant
			}
			reports := make(chan report, 10)
			a.heartbeat = func(from string, revision int64, sentAt election.Instant) {
				reports <- report{from, revision, sentAt, now()}
			}
			direct := serve(t, a, nil)
			through := slowProxy(t, strings.TrimSuffix(strings.TrimPrefix(direct, "http://"), "/patroni"), tt.outbound, tt.back)
			p := newClient(t, Options{}).Heartbeats(HeartbeatOptions{Name: "c", Now: now, Timeout: 5 * time.Second})
			t.Cleanup(p.Close)
			var last Heartbeat
			for i := range 4 {
				heartbeat, err := p.Send(t.Context(), "http://"+through, 50)
				if err != nil {
					t.Fatal(err)
				}
				if i == 0 {
					if len(reports) != 0 {
						t.Fatalf("the first request echoed a response: %+v", <-reports)
					}
					last = heartbeat
					continue
				}
				got := <-reports
				trip := last.Received - last.Sent
				if got.from != "c" || got.revision != 50 || got.sentAt > last.Sent || got.sentAt < last.Sent-trip {
					t.Errorf("sent at %s, received at %s: the leader recorded %+v", last.Sent, last.Received, got)
				}
				if naive := got.reported - (heartbeat.Sent - last.Sent); tt.outbound > 0 && naive <= last.Sent {
					t.Errorf("invalid test: the network was not slow")
				}
				last = heartbeat
			}
		})
	}
}

// A heartbeat must not count if the voter expects a different leader key or the agent holds no leader lease.
func TestHeartbeats_EchoOnlyToKeyHolder(t *testing.T) {
	a := newAgent()
	a.now = clock()
	var reported atomic.Int64
	a.heartbeat = func(string, int64, election.Instant) { reported.Add(1) }
	url := serve(t, a, nil)
	p := newClient(t, Options{}).Heartbeats(HeartbeatOptions{Name: "c", Now: a.now, Timeout: 5 * time.Second})
	t.Cleanup(p.Close)
	for i, tt := range []struct {
		revision int64
		reported int64 // after this request
	}{{49, 0}, {49, 0}, {50, 0}, {50, 1}, {51, 1}, {50, 1}, {50, 2}} {
		if _, err := p.Send(t.Context(), url, tt.revision); err != nil {
			t.Fatal(err)
		}
		if got := reported.Load(); got != tt.reported {
			t.Fatalf("request %d, for revision %d: %d reports, want %d", i, tt.revision, got, tt.reported)
		}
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
		p := newClient(t, Options{Insecure: true, Username: "u", Password: "p"}).Heartbeats(HeartbeatOptions{Name: "c", Now: clock(), Timeout: 5 * time.Second})
		for range 20 {
			if _, err := p.Send(t.Context(), s.URL, 50); err != nil {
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
	p := newClient(t, Options{}).Heartbeats(HeartbeatOptions{Name: "c", Now: clock(), Timeout: time.Second})
	t.Cleanup(p.Close)
	for name, tt := range map[string]struct {
		url  string
		kind Kind
	}{
		"hung":               {"http://" + hung.Addr().String(), KindTimeout},
		"refused":            {"http://" + pgtest.FreeAddress(t), KindRefused},
		"older agent":        {responding(404, `{"error":{}}`), KindStatus},
		"Patroni":            {responding(200, `{"state":"running","role":"primary"}`), KindBadResponse},
		"unhealthy Patroni":  {responding(503, `{"state":"running"}`), KindStatus},
		"nonsense":           {responding(200, "hello"), KindBadResponse},
		"oversized response": {responding(200, strings.Repeat(" ", 1<<20)), KindBadResponse},
	} {
		var e *Error
		if _, err := p.Send(t.Context(), tt.url, 50); !errors.As(err, &e) || e.Kind != tt.kind {
			t.Errorf("%s: got %v, want kind %d", name, err, tt.kind)
		}
	}
	if _, err := p.Send(t.Context(), "nonsense", 50); err == nil {
		t.Error("invalid address: no error")
	}
	for i := range 3 * maxHeartbeatTargets {
		_, _ = p.Send(t.Context(), fmt.Sprintf("http://127.0.0.1:1/%d", i), 50) // nothing listens on this port
	}
	if n := len(p.last); n > maxHeartbeatTargets {
		t.Errorf("%d agents are remembered, want at most %d", n, maxHeartbeatTargets)
	}
}

func TestHeartbeats_ConcurrentUse(t *testing.T) {
	a := newAgent()
	a.now = clock()
	url := serve(t, a, nil)
	p := newClient(t, Options{}).Heartbeats(HeartbeatOptions{Name: "c", Now: a.now, Timeout: 10 * time.Second})
	t.Cleanup(p.Close)
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for range 20 {
				if _, err := p.Send(t.Context(), url, 50+int64(i%2)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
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
	p := c.Heartbeats(HeartbeatOptions{Name: "c", Now: now, Timeout: 10 * time.Second})
	defer p.Close()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := p.Send(context.Background(), "http://"+s.Addrs()[0], 50); err != nil {
			b.Fatal(err)
		}
	}
}
