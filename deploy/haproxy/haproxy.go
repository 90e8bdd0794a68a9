// Package haproxy generates HAProxy's configuration from one template: for "pgha-agent proxy" and the tests, for the
// shipped example, and for the Helm chart.
package haproxy

import (
	"cmp"
	_ "embed" // for the two files
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"text/template"
)

var (
	//go:embed haproxy.cfg.tmpl
	config string
	//go:embed pgha.lua
	script []byte
)

// Server is one member.
type Server struct {
	Name string
	// Address is PostgreSQL's host and port. The agent listens on AgentPort of the same host, by default 8008.
	Address   string
	AgentPort int
	// Disabled keeps the server in maintenance until it is enabled through the runtime socket.
	Disabled bool
}

// Setup holds the addresses and the limits of a proxy on a host.
type Setup struct {
	// Primary, Replicas and Stats are the addresses on which HAProxy listens. Stats defaults to a Unix socket.
	Primary, Replicas, Stats string
	// PooledPrimary and PooledReplicas are further addresses for one pooler each. If MaxPooled is set, each accepts that
	// many connections, and the next ones wait. Primary and Replicas may then be empty.
	PooledPrimary, PooledReplicas string
	MaxPooled                     int
	// MaxClients, if it is set, is the number of connections to the primary, and also to the replicas, beyond which
	// new ones are closed. HAProxy needs FilesPerClient open files for each.
	MaxClients int
	// Health, if it is set, is the address for the health checks of keepalived and of load balancers.
	Health  string
	Servers []Server
	// Quiet omits the log line for each connection.
	Quiet bool
}

// FilesPerClient counts both sides of a connection on both routes.
const FilesPerClient = 4

// file holds the values of the template.
type file struct {
	Setup
	Header string
	// Pod selects the metrics port and the thread limit of a pod, whose servers have no names to resolve.
	Pod            bool
	Socket, Script string
	ConnectTimeout string
	MaxConnections int
	// ScopePattern, if it is set, must match the scope in each health check. Pods need that, because the IP address of a
	// deleted member can pass to the primary of another cluster.
	ScopePattern string
	// MaxLag, if it is set, limits the lag of a replica in bytes. pgha.maximum_read_lag always limits it in seconds.
	MaxLag                         string
	PrimaryBinds, ReplicaBinds     []string
	PrimaryServers, ReplicaServers []string // whole lines
}

func (s Setup) file(socket, script string) file {
	s.MaxClients = cmp.Or(s.MaxClients, 4000)
	var servers []string
	for _, server := range s.Servers {
		servers = append(servers, server.line())
	}
	return file{
		Setup:          s,
		Socket:         socket,
		Script:         script,
		ConnectTimeout: "150ms",
		MaxConnections: 2*s.MaxClients + 200,
		PrimaryBinds:   s.binds(s.Primary, s.PooledPrimary),
		ReplicaBinds:   s.binds(s.Replicas, s.PooledReplicas),
		PrimaryServers: servers,
		ReplicaServers: servers,
	}
}

func (s Server) line() string {
	line := "    server " + s.Name + " " + s.Address
	if s.AgentPort != 0 {
		line += fmt.Sprintf(" port %d agent-port %[1]d", s.AgentPort)
	}
	if s.Disabled {
		line += " disabled"
	}
	return line
}

// binds returns the listeners of one route.
func (s Setup) binds(clients, pooler string) (binds []string) {
	if clients != "" {
		binds = append(binds, clients)
	}
	if pooler != "" && s.MaxPooled > 0 {
		pooler += fmt.Sprintf(" maxconn %d backlog 4096", s.MaxPooled)
	}
	if pooler != "" {
		binds = append(binds, pooler)
	}
	return binds
}

func (f file) render() (string, error) {
	t, err := template.New("haproxy.cfg.tmpl").Parse(config)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	err = t.Execute(&text, f)
	return text.String(), err
}

// Write writes haproxy.cfg and pgha.lua to dir and returns the path of the former. The runtime socket is
// dir/haproxy.sock.
func Write(dir string, s Setup) (path string, err error) {
	s.Stats = cmp.Or(s.Stats, "unix@"+filepath.Join(dir, "haproxy-stats.sock"))
	scriptPath := filepath.Join(dir, "pgha.lua")
	text, err := s.file(filepath.Join(dir, "haproxy.sock"), scriptPath).render()
	if err != nil {
		return "", err
	}
	path = filepath.Join(dir, "haproxy.cfg")
	//nolint:gosec // the files hold no secret, and HAProxy may run as another user
	return path, errors.Join(os.WriteFile(path, []byte(text), 0o644), os.WriteFile(scriptPath, script, 0o644))
}
