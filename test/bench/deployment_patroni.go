package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/test/cluster"
)

// patroniProxy has the checks that are usual with Patroni. The shipped ones need agents that hold a check.
const patroniProxy = `global
    maxconn 100
listen primary
    bind 127.0.0.1:6434,:5000
    mode tcp
    retries 2
    timeout connect 4s
    timeout client 30m
    timeout server 30m
    option httpchk OPTIONS /primary
    ` + string(cluster.PatroniChecks) + ` on-marked-down shutdown-sessions
`

// patroniPooler has PgBouncer's default timeouts, except that it retries a failed login as soon as pgha's does.
const patroniPooler = `[databases]
* = host=127.0.0.1 port=6434
[pgbouncer]
listen_addr = *
listen_port = 6432
unix_socket_dir =
pool_mode = transaction
auth_type = scram-sha-256
auth_file = /etc/users.txt
client_tls_sslmode = require
client_tls_cert_file = ` + poolerCertificate + `
client_tls_key_file = ` + poolerCertificate + `
server_tls_sslmode = require
server_login_retry = 0.1
`

// poolerCertificate is the file with the certificate and key that init issues for the machine's address.
const poolerCertificate = "/etc/pgha/pooler/tls.pem"

// replaceWithPatroni replaces each unit of a machine with its counterpart. The roles, the certificates and the
// connection strings remain those of init.
func (d *deployment) replaceWithPatroni(
	ctx context.Context, m *machine, program string, programs cluster.Options,
) error {
	if _, err := m.Run(ctx, "chgrp", "postgres", poolerCertificate); err != nil {
		return err
	}
	config, err := d.patroniConfig(m)
	if err != nil {
		return err
	}
	// That certificate names only its own host, whereas a client of HAProxy can reach any.
	proxied := d.direct.Connections[toProxy]
	proxied.Libpq = strings.Replace(proxied.Libpq, "verify-full", "verify-ca", 1)
	d.direct.Connections[toProxy] = proxied
	scheme, checkTLS, etcdTLS := "http://", "", ""
	if d.layout.tls {
		scheme, checkTLS = "https://", " check-ssl verify none"
		etcdTLS = fmt.Sprintf(" --cert-file %s --key-file %[1]s --peer-auto-tls", poolerCertificate)
	}
	var servers strings.Builder
	for _, other := range d.Machines {
		fmt.Fprintf(&servers, "    server %s %s:5432 check port 8008%s\n", other.Name, other.Address, checkTLS)
	}
	for path, text := range map[string]string{
		configFile:           string(config),
		"/etc/haproxy.cfg":   patroniProxy + servers.String(),
		"/etc/pgbouncer.ini": patroniPooler,
		"/etc/users.txt":     fmt.Sprintf("%q %q\n", "app", d.direct.Password),
	} {
		err = errors.Join(err, os.WriteFile(m.Path(path), []byte(text), 0o644))
	}
	const unit = "User=postgres\nStateDirectory=pgha\nExecStart="
	peers := joinMachines(d.Machines, func(m *machine) string { return m.Name + "=" + scheme + m.Address + ":2380" })
	d.units[m] = map[string]string{
		agentUnit:  unit + program + " " + configFile,
		proxyUnit:  unit + programs.Proxy + " -db -f /etc/haproxy.cfg",
		poolerUnit: unit + "pgbouncer /etc/pgbouncer.ini\nKillSignal=SIGINT", // SIGTERM waits for all clients
		etcdUnit: unit + fmt.Sprintf("%s --name %s --data-dir /var/lib/pgha/etcd --pre-vote --initial-cluster %s "+
			"--listen-peer-urls %[4]s:2380 --initial-advertise-peer-urls %[4]s:2380 "+
			"--listen-client-urls %[4]s:2379 --advertise-client-urls %[4]s:2379",
			programs.Etcdd, m.Name, peers, scheme+m.Address) + etcdTLS,
	}
	d.ctl = filepath.Join(filepath.Dir(program), "patronictl")
	return err
}

// patroniConfig returns the configuration of init, with Patroni's default timeouts and without pgha's settings.
func (d *deployment) patroniConfig(m *machine) ([]byte, error) {
	text, err := os.ReadFile(m.Path(configFile))
	if err != nil {
		return nil, err
	}
	var config map[string]any
	if err := yaml.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	delete(config, "pgha")
	hosts := joinMachines(d.Machines, func(m *machine) string { return m.Address + ":2379" })
	config["etcd3"] = map[string]any{"hosts": hosts}
	if d.layout.tls {
		config["etcd3"] = map[string]any{"hosts": hosts, "protocol": "https", "cacert": caFile}
		config["ctl"] = map[string]any{"cacert": caFile}
		cluster.Section(config, "restapi")["certfile"] = poolerCertificate
	}
	parameters := map[string]any{"max_replication_slots": d.layout.slots + d.layout.hosts + 10}
	cluster.Section(config, "bootstrap")["dcs"] = map[string]any{
		"synchronous_mode": "quorum", "failsafe_mode": true,
		"postgresql": map[string]any{"use_pg_rewind": true, "parameters": parameters},
	}
	cluster.Section(config, "bootstrap")["post_bootstrap"] = fmt.Sprintf( // Patroni ignores bootstrap.roles
		`%s/psql -X -c "CREATE ROLE admin LOGIN PASSWORD '%s' IN ROLE pg_monitor" `+
			`-c "CREATE ROLE app LOGIN PASSWORD '%s'" -c "CREATE DATABASE app OWNER app"`,
		cluster.Section(config, "postgresql")["bin_dir"], d.direct.AdminPassword, d.direct.Password)
	cluster.Section(config, "postgresql")["basebackup"] = map[string]any{"checkpoint": "fast"} // a shorter setup
	cluster.Section(config, "postgresql")["pg_hba"] = []string{
		"local all all peer", "hostssl all,replication all all scram-sha-256",
	}
	maps.Copy(cluster.Section(config, "postgresql", "parameters"), map[string]any{
		"ssl": "on", "ssl_cert_file": poolerCertificate, "ssl_key_file": poolerCertificate,
	})
	return yaml.Marshal(config)
}
