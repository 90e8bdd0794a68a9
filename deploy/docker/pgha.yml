# The image's default configuration. Secrets and per-member settings come from PATRONI_* or PGHA_* variables, which
# override this file. To keep all settings in one place, mount another file at /etc/pgha/pgha.yml.
scope: main
namespace: /service

restapi:
  listen: 0.0.0.0:8008

pgha:
  # Members authenticate each other with certificates from the cluster secret. Unless PGHA_CLUSTER_SECRET is set, the
  # entrypoint derives that secret from the superuser password.
  tls:
    mode: required
  # The embedded etcd runs unless PATRONI_ETCD3_HOSTS is set.
  etcd:
    enabled: true
    listen_client: 0.0.0.0:2379
    listen_peer: 0.0.0.0:2380

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/17/bin # the Dockerfile replaces the version with PG_MAJOR
  bin_name: {initdb: pgha-initdb} # a wrapper that adds POSTGRES_INITDB_ARGS and the default collation
  parameters:
    unix_socket_directories: /run/postgresql
  pg_hba:
    - local all all trust
    - local replication all trust
    - hostssl all all all scram-sha-256
    - hostssl replication all all scram-sha-256 clientcert=verify-ca # only members

bootstrap:
  # Commits wait for one standby, if there is any. To change this later: pghactl edit-config -s synchronous_mode=off
  # The leader raises pgha.servers as members join. From three on, commits block while no standby is left.
  # begin generated: make gen takes these from internal/profile
  dcs:
    failsafe_mode: true
    loop_wait: 3
    maximum_lag_on_failover: 1048576
    pgha:
      keep_slots: true
      servers: 1
    postgresql:
      use_pg_rewind: true
      use_slots: true
    retry_timeout: 3
    synchronous_mode: quorum
    ttl: 30
  # end generated
  initdb:
    - encoding: UTF8
    - data-checksums
    - auth-host: scram-sha-256
    - auth-local: trust
  post_bootstrap: /usr/lib/pgha/post-bootstrap
