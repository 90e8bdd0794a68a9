package restapi

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
)

// rawConn is a persistent connection from a chosen loopback address.
type rawConn struct {
	net.Conn
	responses *bufio.Reader
}

func dialFrom(t *testing.T, s *Server, host int) rawConn {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(host))}}
	c, err := dialer.Dial("tcp", s.Addrs()[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return rawConn{c, bufio.NewReader(c)}
}

// get returns the status of a request without reading a body, or 0 if the connection was closed.
func (c rawConn) get(path, proof string) int {
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: x\r\n%s: %s\r\n\r\n", path, memberkey.Header, proof)
	resp, err := http.ReadResponse(c.responses, nil) //nolint:bodyclose // streams stay open until the test ends
	if err != nil {
		return 0
	}
	return resp.StatusCode
}

func TestConnections_FloodSparesOthers(t *testing.T) {
	const limit = 80
	for name, source := range map[string]func(int) int{
		"one address":    func(int) int { return 1 },
		"many addresses": func(i int) int { return 10 + i },
	} {
		t.Run(name, func(t *testing.T) {
			ring := testRing(t, 1)
			s := started(t, newFakeNode(nil), func(o *Options) { o.MaxConnections, o.MemberKeys = limit, ring })
			member, proof := dialFrom(t, s, 1), ring.Sign("GET", api.MemberPath, nil)
			balancer := dialFrom(t, s, 2)
			if member.get(api.MemberPath, proof) != http.StatusNoContent || balancer.get("/liveness", "") != http.StatusOK {
				t.Fatal("no response before the flood")
			}
			first := dialFrom(t, s, source(0))
			first.get("/liveness", "")
			for i := range 2 * limit {
				if code := dialFrom(t, s, source(i)).get("/liveness", ""); code != http.StatusOK {
					t.Fatalf("new connection %d: got status %d", i, code)
				}
			}
			if first.get("/liveness", "") != 0 || s.conns.len() > limit {
				t.Errorf("the oldest connection is still open, or %d are too many", s.conns.len())
			}
			if code := member.get(api.MemberPath, proof); code != http.StatusNoContent {
				t.Errorf("the member's connection: got status %d", code)
			}
			if source(0) == source(1) && balancer.get("/liveness", "") != http.StatusOK {
				t.Error("one address displaced the connection of another")
			}
		})
	}
}

func TestConnections_RunningChangeIsKept(t *testing.T) {
	entered, release := make(chan struct{}), make(chan struct{})
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.MaxConnections = 1 })
	s.Mount(api.Route{Path: "/slow", Change: api.Admin, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		close(entered)
		<-release
	})})
	if err := s.Start(); err != nil {
		t.Fatal(err)
	}
	code := make(chan int)
	go func() { code <- fetch(t, s, nil, "POST", "/slow") }()
	<-entered
	if got := dialFrom(t, s, 1).get("/liveness", ""); got != 0 {
		t.Errorf("a connection over the limit: got status %d", got)
	}
	close(release)
	if got := <-code; got != http.StatusOK {
		t.Errorf("the change: got status %d", got)
	}
	eventually(t, "a response after the change", func() (string, bool) {
		code := fetch(t, s, nil, "GET", "/health")
		return fmt.Sprint(code), code == http.StatusOK
	})
}

func TestStream_HasItsOwnLimits(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), nil)
	s.Mount(api.Route{Path: "/events", Get: api.Public, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		done, err := s.Stream(w, r)
		if err != nil {
			return
		}
		defer done()
		_, _ = io.WriteString(w, "data: x\n\n")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})})
	if err := s.Start(); err != nil {
		t.Fatal(err)
	}
	var last rawConn
	for host := 1; host <= maxStreams/maxStreamsPerSource; host++ {
		for range maxStreamsPerSource { // more than maxReadsPerRoute
			if last = dialFrom(t, s, host); last.get("/events", "") != http.StatusOK {
				t.Fatal("a stream within the limits was refused")
			}
		}
		if code := dialFrom(t, s, host).get("/events", ""); code != http.StatusServiceUnavailable {
			t.Fatalf("over the limit of one address: got status %d", code)
		}
	}
	if code := dialFrom(t, s, 99).get("/events", ""); code != http.StatusServiceUnavailable {
		t.Errorf("over the total limit: got status %d", code)
	}
	last.Close()
	eventually(t, "a stream after another has ended", func() (string, bool) {
		code := dialFrom(t, s, 99).get("/events", "")
		return fmt.Sprint(code), code == http.StatusOK
	})
}

// The repair of a health check must not change the body.
func FuzzRepairCheck(f *testing.F) {
	f.Add([]byte("OPTIONS GET/master HTTP/1.1\r\n\r\n"))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\nbody HTTP/1.1"))
	f.Fuzz(func(t *testing.T, request []byte) {
		_, before, _ := bytes.Cut(bytes.Clone(request), []byte("\r\n\r\n"))
		repairCheck(request)
		if _, after, _ := bytes.Cut(request, []byte("\r\n\r\n")); !bytes.Equal(before, after) {
			t.Errorf("the body changed from %q to %q", before, after)
		}
	})
}
