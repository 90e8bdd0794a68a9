package kube_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// fakeAgent provides the state behind the real REST API, whose response bodies HAProxy matches.
type fakeAgent struct {
	restapi.Node
	scope string
	role  *atomic.Int32
}

const (
	asPrimary = iota
	currentStandby
	laggingStandby
)

func (fakeAgent) Now() election.Instant { return 0 }

func (a fakeAgent) LeaderUntil() election.Instant {
	if a.role.Load() == asPrimary {
		return time.Second
	}
	return 0
}

func (a fakeAgent) State() *api.State {
	const position = 64 << 20
	server := api.ServerState{State: election.StateRunning, Responding: true, Role: api.RoleReplica, Received: position, Replayed: position}
	switch a.role.Load() {
	case asPrimary:
		server.Role, server.Writable = api.RolePrimary, pgstate.Yes
	case laggingStandby:
		server.Received, server.Replayed = position/2, position/2
	}
	return &api.State{
		Scope: a.scope, Server: server, TTL: time.Minute, FailoverTimeout: 700 * time.Millisecond,
		ViewUntil: time.Second, View: api.ViewState{Leader: "a", LeaderOptime: position},
	}
}

// A deleted pod's IP address can be reused by the primary of another cluster.
func TestProxy_RejectsOtherClustersAndLaggingStandbys(t *testing.T) {
	dir, err := os.MkdirTemp("", "proxy") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket, file := filepath.Join(dir, "s"), filepath.Join(dir, "haproxy.cfg")
	mounted := writeConfigMap(t, objects(t, "scope: shop.1"))
	text := strings.ReplaceAll(readFile(t, filepath.Join(mounted, "haproxy.cfg")), "/etc/pgha/", mounted+"/")

	agents := [2]net.Listener{}
	agents[0], err = net.Listen("tcp", "127.0.0.21:0")
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(agents[0].Addr().String())
	if agents[1], err = net.Listen("tcp", "127.0.0.22:"+port); err != nil {
		t.Fatal(err)
	}
	var role atomic.Int32
	for i, scope := range []string{"shop.1", "shop-1"} {
		server, err := restapi.New(restapi.Options{Listeners: agents[i : i+1]}, fakeAgent{scope: scope, role: &role}, nil, zap.NewNop())
		if err == nil {
			err = server.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = server.Stop(context.Background()) })
	}
	for _, listen := range []string{`"${POD_IP}:5432"`, `"${POD_IP}:5433"`, `"${POD_IP}:7000"`, "127.0.0.1:5432", "127.0.0.1:5433", "127.0.0.1:7000"} {
		text = strings.Replace(text, "bind "+listen, "bind unix@"+filepath.Join(dir, fmt.Sprint(len(text))), 1)
	}
	text = strings.NewReplacer("/tmp/haproxy.sock", socket, "port 8008", "port "+port).Replace(text)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("haproxy", "-db", "-f", file)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })

	query := func(command string) string {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			return ""
		}
		defer conn.Close()
		fmt.Fprintln(conn, command)
		response, _ := io.ReadAll(conn)
		return string(response)
	}
	eventually := func(description string, cond func() (bool, string)) {
		t.Helper()
		last := ""
		for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); <-time.After(20 * time.Millisecond) {
			ok := false
			if ok, last = cond(); ok {
				return
			}
		}
		t.Fatalf("timed out waiting until %s; last state: %s", description, last)
	}
	eventually("HAProxy responds", func() (bool, string) { return query("show info") != "", "" })
	for i, agent := range agents {
		host, _, _ := net.SplitHostPort(agent.Addr().String())
		for _, port := range []string{"primary", "replicas"} {
			server := fmt.Sprintf("set server %s/pg-pgha-%d", port, i)
			query(server + " addr " + host + "; " + server + " state ready")
		}
	}
	hasStates := func(port, want string) func() (bool, string) {
		return func() (bool, string) {
			var states []string
			for line := range strings.Lines(query("show stat " + port + " 4 -1")) {
				if f := strings.Split(line, ","); len(f) > 17 && (f[1] == "pg-pgha-0" || f[1] == "pg-pgha-1") {
					states = append(states, f[17])
				}
			}
			return strings.Join(states, " ") == want, strings.Join(states, " ")
		}
	}
	eventually("only this cluster's primary is up", hasStates("primary", "UP DOWN"))
	eventually("pgha.lua can read the timeouts", func() (bool, string) {
		stats := query("show stat primary 4 -1")
		return strings.Contains(stats, "ttl=60000 failover_timeout=700"), stats
	})
	role.Store(currentStandby)
	eventually("an up-to-date standby is up", hasStates("replicas", "UP DOWN"))
	role.Store(laggingStandby)
	eventually("a lagging standby is down", hasStates("replicas", "DOWN DOWN"))
	eventually("its weight follows the lag", func() (bool, string) {
		weight := query("get weight replicas/pg-pgha-0")
		return strings.HasPrefix(weight, "1 (initial 100)"), weight
	})
}
