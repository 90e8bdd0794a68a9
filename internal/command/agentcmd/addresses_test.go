package agentcmd

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// fakeMember has an SQL port that sends its address to each client, and an agent port that passes all health checks.
type fakeMember struct{ sql, agent net.Listener }

// fakeMembers returns one member for each host, all with the same ports.
func fakeMembers(t *testing.T, hosts ...string) []fakeMember {
	t.Helper()
	for range 100 {
		port := 10000 + rand.IntN(20000)
		var all []fakeMember
		for _, host := range hosts {
			sql, err := net.Listen("tcp", net.JoinHostPort(host, fmt.Sprint(port)))
			if err != nil {
				break
			}
			t.Cleanup(func() { _ = sql.Close() })
			agent, err := net.Listen("tcp", net.JoinHostPort(host, fmt.Sprint(port+1)))
			if err != nil {
				break
			}
			t.Cleanup(func() { _ = agent.Close() })
			all = append(all, fakeMember{sql, agent})
		}
		if len(all) == len(hosts) {
			return all
		}
	}
	t.Fatal("no free ports")
	return nil
}

func (p fakeMember) serve() {
	go func() { _ = http.Serve(p.agent, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) }()
	go func() {
		for {
			conn, err := p.sql.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, p.sql.Addr().String())
			_ = conn.Close()
		}
	}()
}

// startHAProxy runs the shipped configuration with disabled placeholder servers, and returns a function that stops it.
// A second socket with the suffix .operator cannot change servers.
func startHAProxy(t *testing.T, socket, listen string, agentPort int) (stop func()) {
	t.Helper()
	text, err := os.ReadFile("../../../deploy/haproxy/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	text = []byte(strings.NewReplacer(
		"/tmp/haproxy.sock", socket+".operator level operator\n    stats socket "+socket,
		"bind :5000", "bind "+listen, "bind :5001", "bind unix@"+file+".5001", "127.0.0.1:7000", "unix@"+file+".7000",
		"port 8008", fmt.Sprint("port ", agentPort), "/etc/haproxy/", "../../../deploy/haproxy/",
		"server a a:5432", "server a 192.0.2.1:5432 disabled", "server b b:5432", "server b 192.0.2.1:5432 disabled", "server c c:5432", "",
	).Replace(string(text)))
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("haproxy", "-db", "-f", file)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stop = func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }
	t.Cleanup(stop)
	return stop
}

// shortPath returns a path that is short enough for a Unix socket.
func shortPath(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "haproxy")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return filepath.Join(dir, "s")
}

func TestAddresses_FollowMember(t *testing.T) {
	at := fakeMembers(t, "127.0.0.2", "127.0.0.3", "127.0.0.4")
	for _, p := range at {
		p.serve()
	}
	socket, listen := shortPath(t), at[2].sql.Addr().String()
	_ = at[2].sql.Close()
	agentPort := at[0].agent.Addr().(*net.TCPAddr).Port
	stop := startHAProxy(t, socket, listen, agentPort)

	server := memory.NewServer(func() time.Duration { return 0 })
	store := server.Store("/service/main")
	publish := func(address string) {
		t.Helper()
		value := dcs.EncodeMember(dcs.MemberData{Member: election.Member{ConnURL: "postgres://" + address + "/postgres"}})
		if _, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: dcs.MemberKey("a"), Value: value}}}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		newAddressSyncer(socket, zaptest.NewLogger(t)).follow(ctx, store)
	}()
	defer func() { cancel(); <-done }()
	waitForRoute := func(want string) time.Duration {
		t.Helper()
		begin, last := time.Now(), ""
		for deadline := begin.Add(20 * time.Second); time.Now().Before(deadline); {
			if conn, err := net.Dial("tcp", listen); err == nil {
				text, _ := io.ReadAll(conn)
				_ = conn.Close()
				last = string(text)
			}
			if last == want {
				return time.Since(begin)
			}
			<-time.After(10 * time.Millisecond)
		}
		t.Fatalf("clients are routed to %q, want %q", last, want)
		return 0
	}

	publish(at[0].sql.Addr().String())
	waitForRoute(at[0].sql.Addr().String())

	_ = at[0].sql.Close()
	_ = at[0].agent.Close()
	publish(at[1].sql.Addr().String())
	took := waitForRoute(at[1].sql.Addr().String())
	for try := 0; took > 3*time.Second && try < 5; try++ { // retry, because a loaded machine is occasionally slow
		publish("192.0.2.1:5432")
		<-time.After(2 * proxyCheckInterval)
		publish(at[1].sql.Addr().String())
		took = waitForRoute(at[1].sql.Addr().String())
	}
	if took > 3*time.Second {
		t.Errorf("the primary's new address was reachable only after %v", took)
	}

	// HAProxy restarts and loses the addresses while the store is unavailable.
	server.SetDown(true)
	stop()
	startHAProxy(t, socket, listen, agentPort)
	waitForRoute(at[1].sql.Addr().String())
}

func TestAddresses_ReportsOnlyFailedUpdates(t *testing.T) {
	socket := shortPath(t)
	startHAProxy(t, socket, "unix@"+socket+".5000", 1)
	a := newAddressSyncer(socket, zaptest.NewLogger(t))
	for deadline := time.Now().Add(20 * time.Second); a.reconcile(t.Context()) != nil && time.Now().Before(deadline); {
		<-time.After(10 * time.Millisecond)
	}
	a.set("a", "127.0.0.2:5433")
	if err := a.reconcile(t.Context()); err != nil {
		t.Errorf("a successful update returned %v", err)
	}
	a.socket += ".operator"
	a.set("b", "127.0.0.3:5433")
	if err := a.reconcile(t.Context()); !strings.Contains(fmt.Sprint(err), "set server primary/b") {
		t.Errorf("an update without admin rights returned %v", err)
	}
}

// Regression test: replacing a proxy closed all client sessions together, which interrupted all writes.
func TestEndSessions_ClosesSessionsOneByOne(t *testing.T) {
	at := fakeMembers(t, "127.0.0.2", "127.0.0.3")
	go func() { _ = http.Serve(at[0].agent, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) }()
	go func() { // echo server
		for {
			conn, err := at[0].sql.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(conn, conn) }()
		}
	}()
	socket, listen := shortPath(t), at[1].sql.Addr().String()
	_ = at[1].sql.Close()
	startHAProxy(t, socket, listen, at[0].agent.Addr().(*net.TCPAddr).Port)
	a := &addressSyncer{socket: socket}
	responds := func(conn net.Conn) bool {
		_, err := conn.Write([]byte{'.'})
		if err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
		return err == nil
	}
	var clients []net.Conn
	for deadline := time.Now().Add(20 * time.Second); len(clients) < 3 && time.Now().Before(deadline); {
		const enable = "set server primary/a addr 127.0.0.2 port %d; set server primary/a state ready"
		if _, err := a.execute(t.Context(), fmt.Sprintf(enable, at[0].sql.Addr().(*net.TCPAddr).Port)); err != nil {
			continue // HAProxy is starting, and would make a client wait for a primary
		}
		if conn, err := net.Dial("tcp", listen); err == nil && responds(conn) {
			clients = append(clients, conn)
		}
	}
	ended := 0
	err := a.endSessions(t.Context(), func(int) {
		ended++
		for deadline := time.Now().Add(20 * time.Second); len(clients) > 3-ended && time.Now().Before(deadline); {
			clients = slices.DeleteFunc(clients, func(c net.Conn) bool { return !responds(c) })
		}
		if len(clients) != 3-ended {
			t.Errorf("%d of 3 sessions remain after %d were closed", len(clients), ended)
		}
	})
	if err != nil || ended != 3 {
		t.Errorf("closed %d sessions, error %v", ended, err)
	}
}
