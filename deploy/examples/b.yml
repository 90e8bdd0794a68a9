# Member b of a three-member cluster, on host 10.0.0.2. See a.yml for comments.
scope: main
name: b

restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.2:8008
  authentication:
    username: pgha
    password: change-me-too

postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.2:5432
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
  tls:
    secret_file: /etc/pgha/cluster.secret
  etcd:
    enabled: true
    data_dir: /var/lib/pgha/etcd
    listen_client: 10.0.0.2:2379
    listen_peer: 10.0.0.2:2380
    advertise_client: 10.0.0.2:2379
    advertise_peer: 10.0.0.2:2380
    seeds: ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
