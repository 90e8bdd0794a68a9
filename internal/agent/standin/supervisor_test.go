package standin

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/restapi"
)

// TestMain runs the stand-in if a Supervisor has started this binary as one.
func TestMain(m *testing.M) {
	if len(os.Args) != 3 || os.Args[1] != Command {
		os.Exit(m.Run())
	}
	if Main(context.Background(), os.Args[2]) != nil {
		os.Exit(1)
	}
}

const (
	anyPort = "127.0.0.1:0"
	// hangTimeout only ends a test that would otherwise hang.
	hangTimeout = 2 * time.Minute
)

// fixedAgent reports the state that the test sets.
type fixedAgent struct {
	restapi.Operator
	last update
}

func (a *fixedAgent) State() *api.State             { return &a.last.State }
func (a *fixedAgent) ServePermit() lease.Permit     { return a.last.Permit }
func (a *fixedAgent) Now() election.Instant         { return fencer.Now() }
func (a *fixedAgent) LeaderUntil() election.Instant { return a.last.Permit.Until }

// host is a leader with a real REST server and a real stand-in process.
type host struct {
	*Supervisor
	t       *testing.T
	agent   *fixedAgent
	server  postmaster
	address string
}

func newHost(t *testing.T) *host {
	t.Helper()
	h := &host{t: t, server: startPostmaster(t)}
	h.agent = &fixedAgent{last: h.server.asLeader()}
	h.Supervisor = &Supervisor{Agent: h.agent, StateDir: t.TempDir(), DataDir: h.server.Dir, Log: zap.NewNop()}
	h.REST = h.startREST(restapi.Options{Listen: []string{anyPort}})
	h.address = h.REST.Socket().Listener.Addr().String()
	t.Cleanup(h.kill)
	must(t, h.refresh())
	return h
}

func (h *host) startREST(options restapi.Options) *restapi.Server {
	h.t.Helper()
	rest, err := restapi.New(options, h.agent, nil, zap.NewNop())
	must(h.t, err)
	must(h.t, rest.Start())
	h.t.Cleanup(func() { _ = rest.Stop(context.Background()) })
	return rest
}

// crash closes the agent's sockets without a message, as the kernel does when it dies.
func (h *host) crash() {
	h.t.Helper()
	must(h.t, h.REST.Stop(h.t.Context()))
	must(h.t, h.conn.Close())
}

const byAgent, byStandIn = false, true

// expect sends a single request, because the port must never refuse a connection.
func (h *host) expect(method, path string, status int, standIn bool) {
	h.t.Helper()
	req, err := http.NewRequestWithContext(h.t.Context(), method, "http://"+h.address+path, nil)
	must(h.t, err)
	balancer := http.Client{Timeout: hangTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := balancer.Do(req)
	must(h.t, err)
	defer resp.Body.Close()
	if got := resp.Header.Get(api.StandInHeader) != ""; resp.StatusCode != status || got != standIn {
		h.t.Fatalf("%s %s: status %d, stand-in %t; want %d, %t", method, path, resp.StatusCode, got, status, standIn)
	}
}

// expectExit waits until the stand-in has exited on its own and without an error.
func (h *host) expectExit() {
	h.t.Helper()
	process := h.process.Process
	defer time.AfterFunc(hangTimeout, func() { _ = process.Kill() }).Stop()
	must(h.t, h.process.Wait())
}

// awaitIdle waits until the stand-in has started and read its updates, as it has long before a real agent exits.
func (h *host) awaitIdle() {
	h.t.Helper()
	raw, err := h.conn.SyscallConn()
	must(h.t, err)
	for start := time.Now(); time.Since(start) < hangTimeout; time.Sleep(time.Millisecond) {
		var unread int
		must(h.t, raw.Control(func(fd uintptr) { unread, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) }))
		must(h.t, err)
		if unread == 0 {
			return
		}
	}
	h.t.Fatal("the stand-in does not read its updates")
}

// claim lets the agent crash, and connects to its stand-in as the next agent.
func (h *host) claim(listen string) (*Predecessor, error) {
	h.t.Helper()
	h.crash()
	h.expect(http.MethodGet, "/primary", http.StatusOK, byStandIn)
	return Claim(h.StateDir, listen)
}

func TestStandIn_ServesFromCrashUntilServerStops(t *testing.T) {
	h := newHost(t)
	h.crash()
	h.expect(http.MethodGet, "/primary", http.StatusOK, byStandIn)
	h.expect(http.MethodGet, "/replica", http.StatusServiceUnavailable, byStandIn)
	h.expect(http.MethodPost, "/restart", http.StatusServiceUnavailable, byStandIn)
	if !Serving(h.StateDir) || Serving(t.TempDir()) {
		t.Error("the stand-in must be found under its own state directory only")
	}
	h.server.kill()
	h.expectExit()
}

func TestStandIn_ExitsIfPermitWasWithdrawnBeforeCrash(t *testing.T) {
	h := newHost(t)
	h.agent.last.Permit = lease.Permit{}
	must(t, h.refresh())
	h.crash()
	h.expectExit()
}

func TestSupervisor_LeavePassesPortWithLatestState(t *testing.T) {
	h := newHost(t)
	h.awaitIdle()
	if Serving(h.StateDir) {
		t.Fatal("the stand-in serves beside its agent")
	}
	h.agent.last.State.Tags = map[string]any{"rack": 12345678901}
	h.Leave(t.Context())
	h.Dismiss() // has no effect any more
	h.expect(http.MethodGet, "/read-only?tag_rack=12345678901", http.StatusOK, byStandIn)
}

func TestSupervisor_DismissIsFinal(t *testing.T) {
	h := newHost(t)
	process := h.process
	h.Dismiss()
	must(t, h.refresh())
	h.Leave(t.Context())
	if process.ProcessState == nil || h.process != nil {
		t.Fatal("a stand-in is running")
	}
	h.expect(http.MethodGet, "/primary", http.StatusOK, byAgent)
}

func TestSupervisor_ReplacesStandInThatMissedUpdate(t *testing.T) {
	h := newHost(t)
	outdated := h.process
	must(t, h.conn.CloseWrite())
	if err := h.refresh(); err == nil || outdated.ProcessState == nil {
		t.Fatalf("the outdated stand-in is still running; error: %v", err)
	}
	must(t, h.refresh())
	h.crash()
	h.expect(http.MethodGet, "/primary", http.StatusOK, byStandIn)
}

func TestSupervisor_ReplacesStandInOnlyIfSocketChanged(t *testing.T) {
	h := newHost(t)
	first := h.process
	must(t, h.refresh())
	if h.process != first {
		t.Fatal("an update replaced the stand-in")
	}
	must(t, h.REST.Reload(t.Context(), restapi.Options{Listen: []string{"127.0.0.2:0"}}))
	must(t, h.refresh())
	if first.ProcessState == nil {
		t.Fatal("a stand-in keeps the old port open")
	}
	h.address = h.REST.Socket().Listener.Addr().String()
	h.crash()
	h.expect(http.MethodGet, "/primary", http.StatusOK, byStandIn)
}

func TestClaim_PortSurvivesFailedAndSuccessfulStart(t *testing.T) {
	h := newHost(t)
	failed, err := h.claim(anyPort)
	must(t, err)
	must(t, failed.Listener.Close())
	failed.Close()
	h.expect(http.MethodGet, "/primary", http.StatusOK, byStandIn)

	p, err := Claim(h.StateDir, anyPort)
	must(t, err)
	h.startREST(restapi.Options{Listeners: []net.Listener{p.Listener}})
	p.Release()
	h.expectExit()
	h.expect(http.MethodGet, "/primary", http.StatusOK, byAgent)
}

func TestClaim_EndsStandInAtAnotherAddress(t *testing.T) {
	h := newHost(t)
	if _, err := h.claim("0.0.0.0:8008"); !errors.Is(err, ErrNone) {
		t.Fatalf("got %v, want ErrNone", err)
	}
	h.expectExit()
	if _, err := Claim(h.StateDir, anyPort); !errors.Is(err, ErrNone) {
		t.Errorf("after the exit: got %v, want ErrNone", err)
	}
}

func TestClaim_DetectsThatStandInStopped(t *testing.T) {
	h := newHost(t)
	p, err := h.claim(anyPort)
	must(t, err)
	defer p.Close()
	defer p.Listener.Close()
	h.server.kill()
	select {
	case <-p.stopped:
	case <-time.After(hangTimeout):
		t.Fatal("the new agent still relies on the stand-in")
	}
}
