package deploy_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgha/pgha/deploy/haproxy"
)

// member is a fake cluster member. Its SQL port sends the member's name to each client, and its agent port responds to
// health checks according to the flags.
type member struct {
	name         string
	timeouts     string
	sql, agent   net.Listener
	primary      atomic.Bool
	replica      atomic.Bool
	hung         atomic.Bool
	unconfirmed  atomic.Bool
	stop         chan struct{}
	openSessions atomic.Int64
	checks       atomic.Int64
}

// listen opens a free port below the ephemeral port range.
func listen(t *testing.T) net.Listener {
	t.Helper()
	var last error
	for range 100 {
		address := fmt.Sprintf("127.0.0.1:%d", 20000+rand.IntN(12000))
		listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", address)
		if err == nil {
			return listener
		}
		last = err
	}
	t.Fatalf("no free port: %v", last)
	return nil
}

func startMember(t *testing.T, name string) *member {
	t.Helper()
	return startMemberWithTimeouts(t, name, "ttl=8000 failover_timeout=700")
}

func startMemberWithTimeouts(t *testing.T, name, timeouts string) *member {
	t.Helper()
	m := &member{name: name, timeouts: timeouts, sql: listen(t), agent: listen(t), stop: make(chan struct{})}
	sessions := make(chan struct{})
	go func() {
		defer close(sessions)
		m.serveSQL()
	}()
	server := &http.Server{Handler: http.HandlerFunc(m.check), ReadHeaderTimeout: time.Second}
	checks := make(chan struct{})
	go func() {
		defer close(checks)
		_ = server.Serve(m.agent)
	}()
	t.Cleanup(func() {
		close(m.stop)
		_ = m.sql.Close()
		_ = server.Close()
		<-sessions
		<-checks
	})
	return m
}

func (m *member) serveSQL() {
	for {
		conn, err := m.sql.Accept()
		if err != nil {
			return
		}
		m.openSessions.Add(1)
		go func() {
			defer m.openSessions.Add(-1)
			defer conn.Close()
			_, _ = io.WriteString(conn, m.name+"\n")
			_, _ = io.Copy(io.Discard, conn) // until the proxy or the client disconnects
		}()
	}
}

func (m *member) check(w http.ResponseWriter, r *http.Request) {
	m.checks.Add(1)
	if m.hung.Load() {
		select {
		case <-m.stop:
		case <-r.Context().Done():
		}
		return
	}
	if r.URL.Path == "/primary" && m.unconfirmed.Load() {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	w.Header().Set("Pgha-Timeouts", m.timeouts)
	healthy := (r.URL.Path == "/primary" && m.primary.Load()) || (r.URL.Path == "/replica" && m.replica.Load())
	if r.Method != http.MethodOptions || !healthy {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

func port(listener net.Listener) int { return listener.Addr().(*net.TCPAddr).Port }

const maxClients = 200

// startHAProxy runs the shipped configuration with only the addresses and ports replaced. It returns the addresses of
// the primary, replica and statistics listeners.
func startHAProxy(t *testing.T, members ...*member) (primary, replicas, stats string) {
	t.Helper()
	addresses := make([]string, 3)
	for i := range addresses {
		listener := listen(t)
		addresses[i] = listener.Addr().String()
		_ = listener.Close()
	}
	setup := haproxy.Setup{Primary: addresses[0], Replicas: addresses[1], Stats: addresses[2], MaxClients: maxClients}
	for _, m := range members {
		setup.Servers = append(setup.Servers, haproxy.Server{Name: m.name, Address: m.sql.Addr().String(), AgentPort: port(m.agent)})
	}
	file, err := haproxy.Write(t.TempDir(), setup)
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	cmd := exec.Command("haproxy", "-db", "-f", file)
	cmd.Stdout, cmd.Stderr = &log, &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		// Changes of a server's state are logged as warnings too.
		for _, line := range regexp.MustCompile(`(?im)^.*(deprecated|\bh?lua\b).*$`).FindAllString(log.String(), -1) {
			t.Error("HAProxy objects to the shipped files:", line)
		}
		if t.Failed() {
			t.Log(log.String())
		}
	})
	return addresses[0], addresses[1], addresses[2]
}

// session connects through the proxy and returns the connection and the name of the member that accepted it.
func session(t *testing.T, address string) (net.Conn, string, error) {
	t.Helper()
	conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(t.Context(), "tcp", address)
	if err != nil {
		return nil, "", err
	}
	_ = conn.SetReadDeadline(time.Now().Add(time.Second))
	_, _ = io.WriteString(conn, "a startup packet") // if this fails, so does the read
	name, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		_ = conn.Close()
		return nil, "", err
	}
	return conn, strings.TrimSpace(name), nil
}

// waitFor reconnects until it reaches the wanted member, and returns that session and the elapsed time.
func waitFor(t *testing.T, address, want string, limit time.Duration) (net.Conn, time.Duration) {
	t.Helper()
	start := time.Now()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	last := "no connection was attempted"
	for time.Since(start) < limit {
		conn, got, err := session(t, address)
		switch {
		case err != nil:
			last = err.Error()
		case got == want:
			return conn, time.Since(start)
		default:
			last = "connected to " + got
			_ = conn.Close()
		}
		<-ticker.C
	}
	t.Fatalf("did not reach %s within %v: last state: %s", want, limit, last)
	return nil, 0
}

// waitClosed waits until the proxy closes a session.
func waitClosed(t *testing.T, conn net.Conn, limit time.Duration) time.Duration {
	t.Helper()
	start := time.Now()
	_ = conn.SetReadDeadline(start.Add(limit))
	_, err := conn.Read(make([]byte, 1))
	_ = conn.Close()
	if timeout, ok := err.(net.Error); ok && timeout.Timeout() { //nolint:errorlint // as the read returned it
		t.Fatalf("the session is still open after %v", limit)
	}
	return time.Since(start)
}

// The time limits are much longer than the figures in haproxy.cfg, because they must hold on a loaded machine.
func TestHAProxy_FollowsPrimary(t *testing.T) {
	a, b, c := startMember(t, "a"), startMember(t, "b"), startMember(t, "c")
	a.primary.Store(true)
	b.replica.Store(true)
	c.replica.Store(true)
	primary, replicas, stats := startHAProxy(t, a, b, c)

	const limit = 20 * time.Second
	old, _ := waitFor(t, primary, "a", limit)
	reader, _ := waitFor(t, replicas, "c", limit)
	defer reader.Close()

	// Switch over from a to b.
	a.primary.Store(false)
	b.replica.Store(false)
	b.primary.Store(true)
	closed := waitClosed(t, old, limit)
	next, found := waitFor(t, primary, "b", limit)
	t.Logf("switchover: old session closed after %v, new primary reached %v later", closed, found)

	// b hangs: its agent accepts connections but does not respond.
	b.hung.Store(true)
	c.replica.Store(false)
	c.primary.Store(true)
	closed = waitClosed(t, next, limit)
	last, found := waitFor(t, primary, "c", limit)
	defer last.Close()
	t.Logf("unresponsive member: session closed after %v, new primary reached %v later", closed, found)

	waitMetric(t, stats, `haproxy_server_status{proxy="primary",server="c",state="UP"} 1`)
}

// waitMetric waits until a line of HAProxy's metrics matches the pattern.
func waitMetric(t *testing.T, stats, pattern string) {
	t.Helper()
	line := regexp.MustCompile("(?m)^" + pattern + "$")
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); <-time.After(20 * time.Millisecond) {
		if response, err := http.Get("http://" + stats + "/metrics"); err == nil {
			body, _ := io.ReadAll(response.Body)
			if _ = response.Body.Close(); line.Match(body) {
				return
			}
		}
	}
	t.Fatalf("no metric matches %s", pattern)
}

// isOpen reports whether a session stays open for the duration d.
func isOpen(conn net.Conn, d time.Duration) bool {
	_ = conn.SetReadDeadline(time.Now().Add(d))
	_, err := conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}

func TestHAProxy_WithoutSuccessor(t *testing.T) {
	t.Parallel()
	a, b := startMember(t, "a"), startMember(t, "b")
	a.primary.Store(true)
	b.replica.Store(true)
	primary, replicas, stats := startHAProxy(t, a, b)
	const limit = 20 * time.Second
	writer, _ := waitFor(t, primary, "a", limit)
	waitMetric(t, stats, `haproxy_server_status{proxy="replicas",server="a",state="DOWN"} 1`)
	reader, _ := waitFor(t, replicas, "b", limit)
	waitChecks(t, a)

	a.hung.Store(true)
	b.hung.Store(true)
	waitMetric(t, stats, `haproxy_server_status{proxy="primary",server="a",state="DOWN"} 1`)
	waitMetric(t, stats, `haproxy_server_status{proxy="replicas",server="b",state="DOWN"} 1`)
	if !isOpen(reader, 2*time.Second) {
		t.Fatal("a few late checks have closed a session of a replica")
	}
	waitClosed(t, reader, limit)
	if !isOpen(writer, 500*time.Millisecond) {
		t.Fatal("a late check has closed a session of the only primary")
	}

	a.primary.Store(false)
	a.hung.Store(false)
	waitClosed(t, writer, limit)
}

// waitChecks waits for so many checks of a member that pgha.lua has inspected one of them.
func waitChecks(t *testing.T, m *member) {
	t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for want := m.checks.Load() + 8; m.checks.Load() < want; <-time.After(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("HAProxy does not check %s", m.name)
		}
	}
}

func TestHAProxy_ReplicaKeepsSessionsWhileOthersFailToo(t *testing.T) {
	t.Parallel()
	a := startMemberWithTimeouts(t, "a", "ttl=600000 failover_timeout=700")
	b, c := startMember(t, "b"), startMember(t, "c")
	a.primary.Store(true)
	b.replica.Store(true)
	_, replicas, stats := startHAProxy(t, a, b, c)
	waitMetric(t, stats, `haproxy_server_status{proxy="replicas",server="c",state="DOWN"} 1`)
	const limit = 20 * time.Second
	reader, _ := waitFor(t, replicas, "b", limit)
	waitChecks(t, a)

	b.replica.Store(false)
	if !isOpen(reader, 2*time.Second) {
		t.Fatal("the session was closed although there is no other replica")
	}
	a.hung.Store(true)
	waitMetric(t, stats, `haproxy_server_status{proxy="primary",server="a",state="DOWN"} 1`)
	c.replica.Store(true)
	if !isOpen(reader, 2*time.Second) {
		t.Fatal("the session was closed although the primary is disturbed too")
	}
	a.hung.Store(false)
	waitClosed(t, reader, limit)
}

func TestHAProxy_UnconfirmedPrimaryKeepsSessionsUntilReplaced(t *testing.T) {
	t.Parallel()
	a, b := startMember(t, "a"), startMember(t, "b")
	a.primary.Store(true)
	primary, _, stats := startHAProxy(t, a, b)
	const limit = 20 * time.Second
	waitMetric(t, stats, `haproxy_server_status{proxy="primary",server="b",state="DOWN"} 1`)
	writer, _ := waitFor(t, primary, "a", limit)

	a.unconfirmed.Store(true)
	waitMetric(t, stats, `haproxy_server_check_code{proxy="primary",server="a"} 404`)
	if _, name, err := session(t, primary); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a new connection did not wait: %q, %v", name, err)
	}
	// After a late check, HAProxy counts the status 404 as a failure.
	a.hung.Store(true)
	waitMetric(t, stats, `haproxy_server_check_status{proxy="primary",server="a",state="L7TOUT"} 1`)
	a.hung.Store(false)
	waitMetric(t, stats, `haproxy_server_check_status{proxy="primary",server="a",state="L7STS"} 1`)
	if !isOpen(writer, 2*time.Second) {
		t.Fatal("the session was closed although there is no other primary")
	}
	b.primary.Store(true)
	waitClosed(t, writer, limit)
}

func TestHAProxy_ConnectionWaitsForPrimary(t *testing.T) {
	t.Parallel()
	a := startMember(t, "a")
	primary, _, stats := startHAProxy(t, a)
	waitMetric(t, stats, `haproxy_server_status{proxy="primary",server="a",state="DOWN"} 1`)
	conn, err := net.Dial("tcp", primary)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if !isOpen(conn, 300*time.Millisecond) {
		t.Fatal("the connection was closed, or reached a server, while there was no primary")
	}
	a.primary.Store(true)
	_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	if name, err := bufio.NewReader(conn).ReadString('\n'); name != "a\n" {
		t.Errorf("the waiting connection received %q, %v", name, err)
	}
}

func TestHAProxy_ClosesClientsBeyondLimit(t *testing.T) {
	a := startMember(t, "a")
	a.primary.Store(true)
	a.replica.Store(true)
	primary, replicas, _ := startHAProxy(t, a)
	for _, address := range []string{primary, replicas} {
		for range maxClients {
			conn, _ := waitFor(t, address, "a", 20*time.Second)
			t.Cleanup(func() { _ = conn.Close() })
		}
		if _, _, err := session(t, address); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a client beyond the limit got %v, want a closed connection", err)
		}
	}
}

func TestHAProxy_ConfigurationIsValid(t *testing.T) {
	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	config := strings.Replace(readFile(t, "haproxy/haproxy.cfg"), "/etc/haproxy/pgha.lua", "haproxy/pgha.lua", 1)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "haproxy", "-c", "-f", file).CombinedOutput()
	if err != nil {
		t.Errorf("haproxy -c: %v\n%s", err, out)
	}
	// The member names do not resolve on this machine. Any other warning is an error in the file.
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "[WARNING]") && !strings.Contains(line, "could not resolve address") {
			t.Error(strings.TrimSpace(line))
		}
	}
}
