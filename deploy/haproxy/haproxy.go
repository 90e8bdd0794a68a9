// Package haproxy holds the HAProxy configuration that pgha ships, so that "pgha-agent proxy", tests, benchmarks and
// the demo run the same files.
package haproxy

import (
	"cmp"
	_ "embed" // for the two files
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

var (
	//go:embed haproxy.cfg
	config string
	//go:embed pgha.lua
	script []byte
)

// Server is one member.
type Server struct {
	Name string
	// Address is PostgreSQL's host and port. The agent listens on AgentPort of the same host.
	Address   string
	AgentPort int
	// Disabled keeps the server in maintenance until it is enabled through the runtime socket.
	Disabled bool
}

// Setup holds the addresses that replace those of the shipped file.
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

// bind returns the lines for the addresses of one route.
func (s Setup) bind(clients, pooler string) (lines string) {
	if clients != "" {
		lines = "    bind " + clients + "\n"
	}
	if pooler != "" && s.MaxPooled > 0 {
		pooler += fmt.Sprintf(" maxconn %d backlog 4096", s.MaxPooled)
	}
	if pooler != "" {
		lines += "    bind " + pooler + "\n"
	}
	return lines
}

// healthSection returns the frontend for s.Health. It names each server, because nbsrv would also count "wait".
func (s Setup) healthSection() string {
	if s.Health == "" {
		return ""
	}
	var routes strings.Builder
	for _, m := range s.Servers {
		fmt.Fprintf(&routes, "    acl has_primary srv_is_up(primary/%s)\n", m.Name)
	}
	return `
frontend health
    mode http
    bind ` + s.Health + `
    no log
    timeout client 5s
    timeout http-request 5s
` + routes.String() + `    http-request return status 200 if { path /live } || { path /primary } has_primary
    http-request return status 503 if { path /primary }
    http-request return status 404
`
}

// Write writes haproxy.cfg and pgha.lua to dir and returns the path of the former. The runtime socket is
// dir/haproxy.sock. It fails if the shipped file no longer has a line that must be replaced.
func Write(dir string, s Setup) (path string, err error) {
	if s.Stats == "" {
		s.Stats = "unix@" + filepath.Join(dir, "haproxy-stats.sock")
	}
	var servers strings.Builder
	for _, m := range s.Servers {
		fmt.Fprintf(&servers, "    server %s %s port %d agent-port %[3]d", m.Name, m.Address, m.AgentPort)
		if m.Disabled {
			servers.WriteString(" disabled")
		}
		servers.WriteString("\n")
	}
	level := ""
	if s.Quiet {
		level = " notice"
	}
	clients := cmp.Or(s.MaxClients, 4000)
	text, scriptPath := config, filepath.Join(dir, "pgha.lua")
	for _, r := range [][2]string{
		{"format raw daemon\n", "format raw daemon" + level + "\n"},
		{"    bind :5000\n", s.bind(s.Primary, s.PooledPrimary)},
		{"    bind :5001\n", s.bind(s.Replicas, s.PooledReplicas)},
		{"MAX_CLIENTS 4000\n    maxconn 8200\n", fmt.Sprintf("MAX_CLIENTS %d\n    maxconn %d\n", clients, 2*clients+200)},
		{"STATS_BIND 127.0.0.1:7000\n", "STATS_BIND " + s.Stats + "\n"},
		{"socket /tmp/haproxy.sock ", "socket " + filepath.Join(dir, "haproxy.sock") + " "},
		{"lua-load /etc/haproxy/pgha.lua\n", "lua-load " + scriptPath + "\n"},
		{"    server a a:5432\n    server b b:5432\n    server c c:5432\n", servers.String()},
	} {
		if !strings.Contains(text, r[0]) {
			return "", fmt.Errorf("could not find %q in the shipped haproxy.cfg", r[0])
		}
		text = strings.ReplaceAll(text, r[0], r[1])
	}
	text += s.healthSection()
	path = filepath.Join(dir, "haproxy.cfg")
	//nolint:gosec // the files hold no secret, and HAProxy may run as another user
	return path, errors.Join(os.WriteFile(path, []byte(text), 0o644), os.WriteFile(scriptPath, script, 0o644))
}
