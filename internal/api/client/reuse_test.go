package client

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestReuseConnections_SharedByGETAndStoppedAgentStillRefuses(t *testing.T) {
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, port, _ := net.SplitHostPort(r.RemoteAddr)
		_, _ = w.Write([]byte(port))
	}))
	defer s.Close()
	c := newClient(t, Options{Insecure: true, ReuseConnections: true})
	c.pooled.Transport.(*http.Transport).IdleConnTimeout = time.Hour // independent of the machine's speed
	port := func(method string) string {
		t.Helper()
		got, err := c.Do(t.Context(), method, AnyMemberAt(s.URL), "/", nil)
		if err != nil {
			t.Fatal(err)
		}
		return got.Text
	}
	first := port(http.MethodGet)
	if post := port(http.MethodPost); post == first {
		t.Error("a POST request used the shared connection")
	}
	if second := port(http.MethodGet); second != first {
		t.Errorf("GET requests came from ports %s and %s", first, second)
	}
	s.Close()
	_, err := c.Do(t.Context(), http.MethodGet, AnyMemberAt(s.URL), "/", nil)
	if e, ok := errors.AsType[*Error](err); !ok || e.Kind != KindRefused {
		t.Errorf("after the server stopped, got %v", err)
	}
}
