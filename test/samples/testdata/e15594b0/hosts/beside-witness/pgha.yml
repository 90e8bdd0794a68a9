# Written by "pgha-agent init". This file contains passwords; do not make it world-readable.
scope: "main"
name: "db1"

restapi:
  listen: 0.0.0.0:8008
  connect_address: "192.0.2.1:8008"
  authentication:
    username: pgha
    password: "2015f04a8557d126fcc04894a517195b"

postgresql:
  listen: "*:5433"
  connect_address: "192.0.2.1:5433"
  data_dir: "/var/lib/pgha/14/main"
  bin_dir: "/usr/lib/postgresql/14/bin"
  use_unix_socket: true
  authentication:
    superuser:
      username: postgres
      password: "18191e2968661ad412f864ae405bd2c8"
    replication:
      username: replicator
      password: "e7ad1760c9f7a0faa58767fdb5fc9ffa"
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
    synchronous_mode: true
    postgresql:
      parameters: {max_connections: 300, wal_level: logical}
      pg_hba:
        - "# pgha's rules for postgres, replicator and pgha_pooler come first (pgha.member_hba)"
        - local all all scram-sha-256
        - hostssl all all all scram-sha-256
      use_pg_rewind: true
      use_slots: true
    pgha:
      tune: true # each member sizes memory and WAL from its host
      proxy: true
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  # A database that was restored from a backup already has its roles, so the first two lines leave it unchanged.
  post_bootstrap: >-
    /bin/sh -c 'roles=$("$0" -XAtc "SELECT count(*) FROM pg_roles WHERE oid >= 16384" postgres) &&
    if [ "$roles" = 0 ]; then exec "$0" "$@"; fi'
    "/usr/lib/postgresql/14/bin/psql" --no-psqlrc
    -c "DO 'BEGIN CREATE EXTENSION IF NOT EXISTS pg_stat_statements; EXCEPTION WHEN undefined_file OR feature_not_supported THEN NULL; END'"
    -c "CREATE ROLE app LOGIN PASSWORD 'SCRAM-SHA-256$4096:dQ6okhiYJ4Yyn83IFXRcEA==$MoFeMYz0oERBbAx52q2mc2L64TUOhJqiusY3CpwTjaI=:sx1CEhiBmEkkx2qJlmPTDZQIuMcmR6iGG86jsXbdiok='"
    -c "CREATE ROLE admin LOGIN CREATEDB PASSWORD 'SCRAM-SHA-256$4096:vIUnE2A5pUXEGX9MfKoIJQ==$dnkWmXlEsd0aVGPvEHhIN/LWfMeuv/Q5h2MBv/AHGtQ=:bNjRaE22+VsS28iYt9+faFphFTD82a5hJgPBK0lIgV4='"
    -c "GRANT app TO admin WITH ADMIN OPTION"
    -c "GRANT pg_monitor TO admin"
    -c "CREATE ROLE pgha_pooler; COMMENT ON ROLE pgha_pooler IS 'Created by pgha for connection poolers'; ALTER ROLE pgha_pooler SET pgha.pooler = on"
    -c "CREATE DATABASE app OWNER app"

pgha:
  # pg_hba.conf begins with the rules for pgha's roles. Remote logins of postgres and replicator need a certificate.
  member_hba: true
  # The members derive their certificates from this secret, and accept only each other on etcd's ports.
  tls:
    secret_file: "/etc/pgha/cluster.secret"
  etcd:
    enabled: true
    data_dir: "/var/lib/pgha/etcd"
    listen_client: "192.0.2.1:2379"
    listen_peer: "192.0.2.1:2380"
    advertise_client: "192.0.2.1:2379"
    advertise_peer: "192.0.2.1:2380"
    # Only for finding the cluster: the members are stored in it, so this list needs no update.
    seeds: ["192.0.2.1:2379", "192.0.2.2:2379", "192.0.2.3:2379"]
