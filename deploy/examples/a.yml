# Member a of a three-member cluster, on host 10.0.0.1: PostgreSQL, its agent and one etcd member. The three example
# files differ only in the name and the addresses.
#
# "pgha-agent init" writes a configuration with generated passwords. To use this file instead, change the addresses and
# passwords, and install it as /etc/pgha/pgha.yml with owner root, group postgres and mode 0640.
scope: main
name: a

restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.1:8008
  # Without authentication, any client that can reach the port can request a switchover.
  authentication:
    username: pgha
    password: change-me-too

postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/postgresql/17/main
  bin_dir: /usr/lib/postgresql/17/bin
  use_unix_socket: true
  authentication:
    superuser:
      username: postgres
      password: change-me
    replication:
      username: replicator
      password: change-me-as-well
  parameters:
    unix_socket_directories: /run/postgresql
  pg_hba:
    - local all all peer
    - local replication all peer
    - hostssl all all 10.0.0.0/24 scram-sha-256
    - hostssl replication replicator 10.0.0.0/24 scram-sha-256

# This section is used only to bootstrap the cluster. Make later changes with `pghactl edit-config`.
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 3
    retry_timeout: 3
    maximum_lag_on_failover: 1048576
    failsafe_mode: true
    postgresql:
      use_pg_rewind: true
      use_slots: true
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums

pgha:
  # The same secret on all members, with mode 0640 and group postgres. Create it with "pgha-agent tls secret".
  tls:
    secret_file: /etc/pgha/cluster.secret
  # To use an external etcd, remove the section etcd and set `etcd3.hosts` at the top level.
  etcd:
    enabled: true
    data_dir: /var/lib/pgha/etcd
    listen_client: 10.0.0.1:2379
    listen_peer: 10.0.0.1:2380
    advertise_client: 10.0.0.1:2379
    advertise_peer: 10.0.0.1:2380
    # Keep this list identical on all hosts. The first entry creates the etcd cluster once all of them are running.
    seeds: ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
