package setup

import (
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// configurationFormat is the configuration file, with {placeholders} for the values.
const configurationFormat = `# Written by "pgha-agent init". This file contains passwords; do not make it world-readable.
# To configure another host of this cluster, run there:
#   {join}
scope: {cluster}
name: {name}

restapi:
  listen: 0.0.0.0:8008
  connect_address: {rest_address}
  authentication:
    username: pgha
    password: {rest_password}

postgresql:
  listen: {pg_listen}
  connect_address: {pg_address}
  data_dir: {data_dir}
  bin_dir: {bin_dir}
  use_unix_socket: true
  authentication:
    superuser:
      username: postgres
      password: {superuser_password}
    replication:
      username: replicator
      password: {replication_password}
  parameters:
    unix_socket_directories: /run/postgresql
  pg_hba:
    - local all all peer
    - local replication all peer
    # Over the network, these two roles also need a member's certificate.
    - hostssl replication replicator all scram-sha-256 clientcert=verify-ca
    - hostssl all postgres,replicator all scram-sha-256 clientcert=verify-ca
    - hostssl all all all scram-sha-256

# This section is used only to bootstrap the cluster. Make later changes with "pghactl edit-config".
bootstrap:
  dcs:
    ttl: 10
    loop_wait: 3
    retry_timeout: 3
    maximum_lag_on_failover: 1048576
    failsafe_mode: true
    synchronous_mode: {synchronous_mode}
    postgresql:
      use_pg_rewind: true
      use_slots: true
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  post_bootstrap: >-
    {psql} --no-psqlrc
    -c "CREATE ROLE admin LOGIN {admin_attributes} PASSWORD '{admin_verifier}'"
    -c "CREATE DATABASE app OWNER admin"
    -c "GRANT pg_monitor, pg_signal_backend TO admin"

pgha:
  # The members derive their certificates from this secret, and accept only each other on etcd's ports.
  tls:
    secret_file: {secret_file}
  etcd:
    enabled: true
    data_dir: {etcd_dir}
    listen_client: {etcd_listen_client}
    listen_peer: {etcd_listen_peer}
    advertise_client: {etcd_client}
    advertise_peer: {etcd_peer}
    # Keep this list identical on all hosts. The first entry creates the etcd cluster once all of them are running.
    join: [{etcd_hosts}]
`

func (p *plan) configuration() []byte {
	q := strconv.Quote
	attributes := "CREATEDB"
	if p.PGVersion >= 16 { // before that, a role with CREATEROLE can run programs on the server
		attributes += " CREATEROLE"
	}
	mode := map[string]string{"off": "false", "on": "true", "quorum": "quorum"}[p.synchronousMode()]
	return []byte(strings.NewReplacer(
		"{join}", p.joinCommand(),
		"{cluster}", q(p.Cluster),
		"{name}", q(p.Name),
		"{rest_address}", q(hostPort(p.Address, restPort)),
		"{rest_password}", q(p.token.password("restapi")),
		"{pg_listen}", q(hostPort("*", p.Port)),
		"{pg_address}", q(hostPort(p.Address, p.Port)),
		"{data_dir}", q(p.DataDir),
		"{bin_dir}", q(p.BinDir),
		"{superuser_password}", q(p.token.password("superuser")),
		"{replication_password}", q(p.token.password("replication")),
		"{psql}", q(filepath.Join(p.BinDir, "psql")),
		"{admin_attributes}", attributes,
		"{admin_verifier}", p.adminVerifier,
		"{synchronous_mode}", mode,
		"{secret_file}", q(p.SecretFile),
		"{etcd_dir}", q(p.EtcdDir),
		"{etcd_listen_client}", q(hostPort(p.EtcdListen, etcdClientPort)),
		"{etcd_listen_peer}", q(hostPort(p.EtcdListen, etcdPeerPort)),
		"{etcd_client}", q(hostPort(p.Address, etcdClientPort)),
		"{etcd_peer}", q(hostPort(p.Address, etcdPeerPort)),
		"{etcd_hosts}", `"`+strings.Join(p.endpoints(etcdClientPort), `", "`)+`"`,
	).Replace(configurationFormat))
}

// synchronousMode returns the mode of the new cluster. The default is quorum commit if a standby remains for commits to
// wait for after the loss of any one host.
func (p *plan) synchronousMode() string {
	switch {
	case p.SynchronousMode != "":
		return p.SynchronousMode
	case len(p.Hosts) >= 3:
		return "quorum"
	}
	return "off"
}

// nextSteps returns the text that is printed after the configuration was written.
func (p *plan) nextSteps() string {
	var b strings.Builder
	step := func(text, command string) { fmt.Fprintf(&b, "\n%s\n\n    %s\n", text, command) }
	fmt.Fprintf(&b, "Wrote %s for member %s of cluster %s (PostgreSQL %d).\n", p.Output, p.Name, p.Cluster, p.PGVersion)
	if p.Output != DefaultOutput {
		fmt.Fprintf(&b, "The systemd units read %s; copy the file there before you start them.\n", DefaultOutput)
	}
	if !p.Joining && len(p.Hosts) > 1 {
		step("Run this on each of the other hosts. Keep the token secret: all passwords and keys derive from it.", p.joinCommand())
	}
	if !fsutil.Inside(p.DataDir, baseDir) {
		step("Create the directories for the data and the agent's state. The agent runs as postgres.",
			fmt.Sprintf("install -d -o postgres -g postgres -m 700 %q %q", p.DataDir, filepath.Clean(p.DataDir)+".pgha"))
	}
	step("Start pgha. A new cluster comes up when it has been started on all hosts.",
		"systemctl enable --now pgha-etcd pgha-agent")
	if !p.Joining {
		step("Check the cluster with \"pghactl list\", then connect to the primary as the administrator:", fmt.Sprintf(
			"PGPASSWORD=%s psql 'postgresql://admin@%s/app?target_session_attrs=read-write&connect_timeout=2"+
				"&sslmode=verify-full&sslrootcert=%s'",
			p.token.password("admin"), strings.Join(p.endpoints(p.Port), ","), p.CAFile))
		step("The superuser can log in only on a member's host:", fmt.Sprintf("su postgres -c 'psql -p %d'", p.Port))
		if mode := p.synchronousMode(); mode != "off" {
			step("Commits wait for a standby (synchronous_mode: "+mode+"), so a failover loses none of them. This adds a network\n"+
				"round trip and the standby's WAL flush to each commit, typically 1 to 3 ms within a region. To turn it off:",
				"pghactl edit-config -s synchronous_mode=off")
		}
	}
	if len(p.Hosts) < 3 {
		b.WriteString("\nWarning: automatic failover needs at least three hosts, because etcd needs a majority.\n")
	}
	return b.String()
}

// joinCommand returns the command for the other hosts. It carries every option that must be equal on all members. The
// token goes through echo, a builtin of the shell, so that it does not appear in the process list.
func (p *plan) joinCommand() string {
	command := fmt.Sprintf("pgha-agent init --hosts %s --pg-version %d", strings.Join(p.Hosts, ","), p.PGVersion)
	if p.Cluster != DefaultCluster {
		command += " --cluster " + p.Cluster
	}
	if p.Port != DefaultPort {
		command += " --port " + strconv.Itoa(p.Port)
	}
	if p.SynchronousMode != "" {
		command += " --synchronous-mode " + p.SynchronousMode
	}
	return "echo " + p.token.String() + " | " + command + " --token -"
}

func (p *plan) endpoints(port int) []string {
	list := make([]string, len(p.Hosts))
	for i, host := range p.Hosts {
		list[i] = hostPort(host, port)
	}
	return list
}

func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }
