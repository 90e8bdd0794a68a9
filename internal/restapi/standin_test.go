package restapi

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

type fakeStandIn struct {
	Observer
	ping error
}

func (fakeStandIn) Heartbeat(string, int64, election.Instant) {}
func (f fakeStandIn) Ping(context.Context) error              { return f.ping }

// A stand-in serves the agent's socket with the agent's TLS settings, and refuses whatever needs an agent.
func TestStandIn_ServesOnlyChecksOverTLS(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t, "ca")
	cert, key := ca.issue(t, "server", 2)
	node := newFakeNode(nil)
	agent := started(t, node, func(o *Options) { o.CertFile, o.KeyFile = cert, key })
	socket := agent.Socket()
	// Listener.File would make the shared socket blocking for a moment, in which the agent's accept could get stuck.
	raw, err := socket.Listener.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var duplicate int
	if cerr := raw.Control(func(fd uintptr) { duplicate, err = syscall.Dup(int(fd)) }); cerr != nil || err != nil {
		t.Fatal(cerr, err)
	}
	file := os.NewFile(uintptr(duplicate), "socket")
	defer file.Close()
	listener, err := net.FileListener(file)
	if err != nil {
		t.Fatal(err)
	}
	socket.Options.Listeners = []net.Listener{listener}
	s, err := NewStandIn(socket.Options, fakeStandIn{node, errors.New("hung")}, zap.NewNop())
	if err != nil || s.Start() != nil {
		t.Fatal(err)
	}
	defer s.Drain(t.Context())
	agent.Drain(t.Context())
	client := http.Client{Transport: &http.Transport{TLSClientConfig: ca.clientTLS(t, "", "")}}
	defer client.CloseIdleConnections()
	for request, want := range map[string]int{
		"GET /health": 200, "OPTIONS /health": 200, "GET /standby-leader": 503, "GET /patroni": 200,
		"GET /cluster": 503, "GET /pgha/caught-up": 503, "POST /restart": 503, "POST /failsafe": 503,
		"GET " + api.HeartbeatPath + "?from=b&for=7": 503, // because PostgreSQL hangs
	} {
		method, path, _ := strings.Cut(request, " ")
		req, _ := http.NewRequestWithContext(t.Context(), method, "https://"+listener.Addr().String()+path, nil)
		resp, err := client.Do(req)
		if err != nil {
			t.Fatalf("%s: %v", request, err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != want || resp.Header.Get(api.StandInHeader) == "" || path == "/patroni" && strings.Contains(string(body), "xlog") {
			t.Errorf("%s: got %d %v %s, want %d", request, resp.StatusCode, resp.Header, body, want)
		}
	}
}
