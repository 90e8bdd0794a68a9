package haproxy

// Example returns haproxy.cfg in this directory, which the packages and the compose file ship.
func Example() (string, error) {
	f := Setup{
		Primary: ":5000", Replicas: ":5001", Stats: "127.0.0.1:7000",
		Servers: []Server{{Name: "a", Address: "a:5432"}, {Name: "b", Address: "b:5432"}, {Name: "c", Address: "c:5432"}},
	}.file("/tmp/haproxy.sock", "/etc/haproxy/pgha.lua")
	f.Header = `# Generated from haproxy.cfg.tmpl by make gen. Edit a copy.
#
# Port 5000 routes to the primary, and port 5001 to the replicas. Port 7000 serves the statistics page and /metrics,
# without authentication and therefore only on loopback. To change that, set STATS_BIND in HAProxy's environment.
#
# The members are named a, b and c here. Outside containers, use IP addresses instead: with names, a DNS outage of ten
# seconds marks all servers as down.
#
# This file needs pgha.lua, and pgha on all members. docs/how-to/connect.md explains it.

`
	return f.render()
}

// Chart returns haproxy.cfg of the Helm chart. It is a template again, which Helm completes with the values.
func Chart() (string, error) {
	f := Setup{}.file("/tmp/haproxy.sock", "/etc/pgha/pgha.lua")
	f.Header = `# Generated from deploy/haproxy/haproxy.cfg.tmpl by make gen. DO NOT EDIT.
#
# The container "addresses" sets the servers' addresses through the socket, so routing does not depend on DNS.
# POD_IP can be IPv4 or IPv6. 127.0.0.1 is for kubectl port-forward, and for a pooler in the same pod.

`
	f.Pod = true
	f.ConnectTimeout = "{{ .Values.proxy.connectTimeout }}"
	f.MaxLag = "{{ .Values.proxy.maximumLag }}"
	f.ScopePattern = `{{ include "pgha.scope" . | regexQuoteMeta }}`
	f.PrimaryBinds = []string{`"${POD_IP}:5432"`, `127.0.0.1:5432 maxconn "$MAX_LOCAL_CLIENTS" backlog 4096`}
	f.ReplicaBinds = []string{`"${POD_IP}:5433"`, "127.0.0.1:5433"}
	f.PrimaryServers = podServers("192.0.2.1:5432")
	f.ReplicaServers = podServers("127.0.0.1:1") // HAProxy runs the agent checks of disabled servers too
	return f.render()
}

// podServers returns the lines for at least 16 disabled servers in each StatefulSet, so that scaling needs no reload.
func podServers(placeholder string) []string {
	return []string{
		`{{- range include "pgha.sets" . | fromJsonArray }}`,
		"    server-template {{ .statefulSet }}- 0-{{ max 15 (sub .replicas 1) }} " + placeholder + " disabled",
		"{{- end }}",
	}
}
