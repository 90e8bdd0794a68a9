package restapi

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api"
)

// The server sends 100 Continue when it starts to wait for a body, so all requests are known to be stalled.
func TestLimitReads_MissingBodyHoldsNoSlot(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), nil)
	s.Mount(api.Route{Path: "/form", Get: api.Public, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
	})})
	if err := s.Start(); err != nil {
		t.Fatal(err)
	}
	send := func(path, rest string, want int) {
		t.Helper()
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", s.Addrs()[0])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(queryTimeout))
		_, _ = fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n%s", path, rest)
		status, err := bufio.NewReader(conn).ReadString('\n')
		if !strings.HasPrefix(status, fmt.Sprint("HTTP/1.1 ", want)) {
			t.Fatalf("GET %s: got %q, %v, want %d", path, status, err, want)
		}
	}
	for _, path := range []string{"/form", "/metrics"} {
		for range maxReadsPerRoute {
			send(path, "Expect: 100-continue\r\n\r\n", http.StatusContinue)
		}
		send(path, "\r\n{}", http.StatusOK)
	}
	send("/replica", "\r\n{}", http.StatusOK)
}

// A handler that does not return stands for a client that does not read its response.
func TestLimitReads_OneSourceCannotHoldAllSlots(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), nil)
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int64
		var requests sync.WaitGroup
		finish := make(chan struct{})
		handler := s.limitReads(func(http.ResponseWriter, *http.Request) {
			running.Add(1)
			<-finish
		})
		for i, want := range []int64{maxReadsPerSource, maxReadsPerRoute, maxReadsPerRoute} {
			for range maxReadsPerRoute {
				r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", http.NoBody)
				r.RemoteAddr = fmt.Sprintf("10.0.0.%d:1", i+1)
				requests.Go(func() { handler(httptest.NewRecorder(), r) })
			}
			synctest.Wait()
			if got := running.Load(); got != want {
				t.Errorf("%d sources: %d requests are running, want %d", i+1, got, want)
			}
		}
		close(finish)
		requests.Wait()
		if got := running.Load(); got != 3*maxReadsPerRoute {
			t.Errorf("%d requests were served, want all", got)
		}
	})
}
