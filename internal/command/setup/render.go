package setup

import (
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/postgres/tuning"
)

// configurationFormat is the configuration file, with {placeholders} for the values.
const configurationFormat = `# Written by "pgha-agent init". This file contains passwords; do not make it world-readable.
scope: {cluster}
name: {name}{site}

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

# This section is used only to bootstrap the cluster. Make later changes with "pghactl edit-config".
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 3
    retry_timeout: 3
    maximum_lag_on_failover: 1048576
    failsafe_mode: true
    synchronous_mode: {synchronous_mode}{strict}
    postgresql:
      parameters: {max_connections: {max_connections}, wal_level: {wal_level}}
      pg_hba:
        - "# pgha's rules for postgres, replicator and pgha_pooler come first (pgha.member_hba)"
        - local all all scram-sha-256
        - hostssl all all all scram-sha-256
      use_pg_rewind: true
      use_slots: true
    pgha:
      tune: true # each member sizes memory and WAL from its host{clients}{backup}
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  # A database that was restored from a backup already has its roles, so the first two lines leave it unchanged.
  post_bootstrap: >-
    /bin/sh -c 'roles=$("$0" -XAtc "SELECT count(*) FROM pg_roles WHERE oid >= 16384" postgres) &&
    if [ "$roles" = 0 ]; then exec "$0" "$@"; fi'
    {psql} --no-psqlrc
    ` + createStatistics + `
    {roles}

pgha:
  # pg_hba.conf begins with the rules for pgha's roles. Remote logins of postgres and replicator need a certificate.
  member_hba: true
  # The members derive their certificates from this secret, and accept only each other on etcd's ports.
  tls:
    secret_file: {secret_file}
`

// etcdFormat completes configurationFormat.
const etcdFormat = `  etcd:
    enabled: {etcd_enabled}
    data_dir: {etcd_dir}
    listen_client: {etcd_listen_client}
    listen_peer: {etcd_listen_peer}
    advertise_client: {etcd_client}
    advertise_peer: {etcd_peer}
` + seedsComment + `    seeds: [{etcd_hosts}]
`

const seedsComment = "    # Only for finding the cluster: the members are stored in it, so this list needs no update.\n"

func (p *plan) etcdSection() string {
	q := strconv.Quote
	return strings.NewReplacer(
		"{etcd_enabled}", strconv.FormatBool(p.runsEtcd()),
		"{etcd_dir}", q(p.EtcdDir),
		"{etcd_listen_client}", q(hostPort(p.EtcdListen, etcdClientPort)),
		"{etcd_listen_peer}", q(hostPort(p.EtcdListen, etcdPeerPort)),
		"{etcd_client}", q(hostPort(p.Address, etcdClientPort)),
		"{etcd_peer}", q(hostPort(p.Address, etcdPeerPort)),
		"{etcd_hosts}", quoteList(endpoints(p.Hosts, etcdClientPort)),
	).Replace(etcdFormat)
}

// configuration returns the content that the configuration file should have.
func (p *plan) configuration() []byte {
	text := string(p.existing)
	if p.existing == nil {
		if text = p.newConfiguration(); p.Restore {
			text = bootstrapSection().ReplaceAllLiteralString(text, p.restore.bootstrap)
		}
	} else if p.Join {
		text = p.withSeat(text)
	}
	if p.Pooler && !p.hasPooler {
		text = strings.Replace(text, pghaSection, pghaSection+p.poolersSection(), 1)
	}
	if p.Adopted != "" && (p.existing == nil || p.server != nil) {
		return p.adoptedConfiguration([]byte(text))
	}
	return []byte(text)
}

const pghaSection = "\npgha:\n"

func (p *plan) newConfiguration() string {
	q := strconv.Quote
	optional := func(prefix, value string) string {
		if value == "" {
			return ""
		}
		return prefix + q(value)
	}
	mode := map[string]string{"off": "false", "on": "true", "quorum": "quorum"}[p.synchronousMode()]
	strict := ""
	if p.strict() {
		strict = "\n    synchronous_mode_strict: true"
	}
	return strings.NewReplacer(
		"{site}", optional("\nsite: ", p.Site),
		"{backup}", optional(backupSection, p.Backup),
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
		"{roles}", p.roleCommands(),
		"{clients}", p.clientSettings(),
		"{synchronous_mode}", mode,
		"{strict}", strict,
		"{max_connections}", strconv.Itoa(tuning.MaxConnections),
		"{wal_level}", tuning.WALLevel,
		"{secret_file}", q(p.SecretFile),
	).Replace(configurationFormat) + p.etcdSection()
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

// strict reports whether commits of the new cluster block without a standby. With fewer than three servers, the loss of
// any one would block them.
func (p *plan) strict() bool {
	return p.synchronousMode() != "off" && len(p.Hosts) >= 3 && p.WitnessHost == ""
}

func quoteList(list []string) string { return `"` + strings.Join(list, `", "`) + `"` }

func endpoints(hosts []string, port int) []string {
	list := make([]string, len(hosts))
	for i, host := range hosts {
		list[i] = hostPort(host, port)
	}
	return list
}

func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

// backupSection precedes the location of the backups.
const backupSection = `
      backup:
        verify: {schedule: "0 5 * * 6"} # a weekly test restore, if a member has the disk space
        to: `
