# Every setting that pgha supports, with a value that works. Durations are seconds, or carry a unit.

scope: main                       # name of the cluster
name: pg1                         # name of this member, unique in the cluster
namespace: /service               # prefix of all keys in etcd
site: fra1                        # zone of this member

log:
  type: json                      # plain or json
  level: INFO                     # DEBUG, INFO, WARNING, ERROR
  format: [message, levelname: level, asctime: '@timestamp']  # for plain: '%(asctime)s %(levelname)s: %(message)s'
  dateformat: '%Y-%m-%dT%H:%M:%S%z'
  dir: /var/log/pgha              # for patroni.log; without it the log goes to standard error
  mode: 0640                      # of that file
  file_num: 4
  max_queue_size: 500
  file_size: 25MB
  deduplicate_heartbeat_logs: false
  static_fields: {datacenter: fra1}

restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.1:8008
  authentication: {username: admin, password: api-password}
  certfile: /etc/pgha/rest.crt
  keyfile: /etc/pgha/rest.key
  keyfile_password: key-password
  cafile: /etc/pgha/ca.crt
  verify_client: optional         # none, optional, required
  allowlist: [10.0.0.0/8, 192.168.1.5, haproxy.example.org]
  allowlist_include_members: true
  http_extra_headers: {X-Frame-Options: SAMEORIGIN}
  https_extra_headers: {Strict-Transport-Security: max-age=31536000}
  server_tokens: minimal          # original, productonly, minimal

ctl:
  authentication: {username: admin, password: api-password}
  insecure: false
  cacert: /etc/pgha/ca.crt
  certfile: /etc/pgha/client.crt
  keyfile: /etc/pgha/client.key
  keyfile_password: key-password

etcd3:
  hosts: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]
  # or one of: host, url, proxy, srv with srv_suffix
  use_proxies: false
  protocol: https
  port: 2379
  username: pgha
  password: etcd-password
  cacert: /etc/pgha/etcd-ca.crt
  cert: /etc/pgha/etcd-client.crt
  key: /etc/pgha/etcd-client.key

bootstrap:                        # used once, by the member that initializes the cluster
  method: initdb                  # or the name of a section below
  # data_source: {cluster: prod, backup: "s3://bucket/prod", to_time: "2026-05-04 12:00:00+02"}   # instead of a method
  dcs:                            # the first /config of the cluster
    ttl: 10
    loop_wait: 3
    retry_timeout: 3
    maximum_lag_on_failover: 1048576
    maximum_lag_on_syncnode: -1
    max_timelines_history: 0
    primary_start_timeout: 300
    primary_stop_timeout: 0
    primary_race_backoff: 0
    synchronous_mode: quorum      # off, on, quorum
    synchronous_mode_strict: false
    synchronous_node_count: 1
    failsafe_mode: true
    check_timeline: false
    member_slots_ttl: 30min
    pgha:
      failover_timeout: 700ms     # in the synchronous modes: how long a primary must be unresponsive
      failover_method: quorum            # quorum, time
    slots:
      archive_stream: {type: physical}
      cdc: {type: logical, database: app, plugin: pgoutput}
    ignore_slots:
      - {name: debezium, type: logical}
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        wal_level: logical
        max_connections: 200
        max_wal_senders: 12
        max_replication_slots: 12
        wal_keep_size: 1GB
        max_prepared_transactions: 0
        max_locks_per_transaction: 64
        max_worker_processes: 8
        track_commit_timestamp: off
        wal_log_hints: on
        hot_standby: on
      pg_hba:
        - local all all peer
        - host replication replicator 10.0.0.0/8 scram-sha-256
        - host all all 10.0.0.0/8 scram-sha-256
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  pg_hba:
    - host all all 0.0.0.0/0 scram-sha-256
  roles:                          # pgha's default roles; a password can be a SCRAM verifier
    admin_password: admin-secret
    app_password: app-secret
    database: app
  post_bootstrap: /etc/pgha/post-bootstrap.sh
  restore:                        # a custom method, chosen by method: restore
    command: /etc/pgha/restore.sh
    no_params: false
    keep_existing_recovery_conf: false
    recovery_conf:
      recovery_target_action: promote
      recovery_target_timeline: latest
      restore_command: pgbackrest --stanza=main archive-get %f "%p"
    stanza: main                  # any other key is passed on as --stanza=main

postgresql:
  listen: 0.0.0.0,::1:5432
  connect_address: 10.0.0.1:5432
  proxy_address: 10.0.0.1:6432
  data_dir: /var/lib/postgresql/17/main
  config_dir: /etc/postgresql/17/main
  bin_dir: /usr/lib/postgresql/17/bin
  bin_name:
    pg_ctl: pg_ctl
    initdb: initdb
    pg_controldata: pg_controldata
    pg_basebackup: pg_basebackup
    postgres: postgres
    pg_isready: pg_isready
    pg_rewind: pg_rewind
  pgpass: /var/lib/postgresql/.pgpass-pgha
  database: postgres
  config_base_name: postgresql
  authentication:
    superuser:
      username: postgres
      password: super-password
      sslmode: verify-full
      sslcert: /etc/pgha/pg.crt
      sslkey: /etc/pgha/pg.key
      sslpassword: key-password
      sslrootcert: /etc/pgha/ca.crt
      sslcrl: /etc/pgha/ca.crl
      sslcrldir: /etc/pgha/crl
      gssencmode: prefer
      channel_binding: prefer
      sslnegotiation: direct
      require_auth: scram-sha-256
    replication:
      username: replicator
      password: replication-password
    rewind:
      username: rewinder
      password: rewind-password
  parameters:
    shared_buffers: 4GB
    unix_socket_directories: /var/run/postgresql
    archive_mode: on
    archive_command: pgbackrest --stanza=main archive-push %p
    pg_stat_statements.max: 10000
  parameters_primary: {archive_timeout: 60s}
  parameters_replica: {hot_standby_feedback: on}
  parameters_standby_leader: {max_standby_streaming_delay: -1}
  pg_hba:
    - local all all peer
    - host replication replicator 10.0.0.0/8 scram-sha-256
    - host all all 10.0.0.0/8 scram-sha-256
  pg_hba_primary: [local all all peer, host all all 10.0.0.0/8 scram-sha-256, host replication replicator 10.0.0.0/8 scram-sha-256]
  pg_hba_replica: [local all all peer]
  pg_hba_standby_leader: [local all all peer]
  pg_ident: [admins alice postgres]
  pg_ident_primary: [admins alice postgres]
  pg_ident_replica: [admins bob postgres]
  pg_ident_standby_leader: [admins carol postgres]
  callbacks:
    on_start: /etc/pgha/callback.sh
    on_stop: /etc/pgha/callback.sh
    on_restart: /etc/pgha/callback.sh
    on_reload: /etc/pgha/callback.sh
    on_role_change: /etc/pgha/callback.sh
  create_replica_methods: [pgbackrest, basebackup]
  pgbackrest:                     # a custom replica method
    command: pgbackrest --stanza=main --delta restore
    no_leader: true
    no_params: true
    keep_data: true
    process_max: 4                # any other key is passed on as --process_max=4
  basebackup:
    - checkpoint: fast
    - max-rate: 100M
  recovery_conf:
    restore_command: pgbackrest --stanza=main archive-get %f "%p"
  custom_conf: /etc/postgresql/17/custom.conf
  pg_ctl_timeout: 60
  use_pg_rewind: true
  rewind: []                      # pgha sets the options of pg_rewind itself
  remove_data_directory_on_rewind_failure: false
  remove_data_directory_on_diverged_timelines: false
  use_unix_socket: true
  use_unix_socket_repl: true
  pre_promote: /etc/pgha/pre-promote.sh
  before_stop: /etc/pgha/prepare-stop.sh
  krbsrvname: postgres

watchdog:
  mode: automatic                 # off, automatic, required
  device: /dev/watchdog
  safety_margin: 5                # seconds before ttl; -1 is half the ttl
  driver: default

tags:
  nofailover: false
  failover_priority: 2
  nosync: false
  sync_priority: 2
  noloadbalance: false
  clonefrom: true
  nostream: false
  replicatefrom: pg2
  rack: r12                       # any tag of your own

pgha:
  state_dir: /var/lib/postgresql/17/main.pgha
  safety_margin: 1.6              # seconds; at least ttl/8 + 0.3
  bootstrap_members: 3
  member_hba: false
  monitor_password: monitor-secret
  create_replication_role: false
  backup_worker: /run/pgha-backup/socket
  backup_port: 8433
  installation: production
  network_fence: auto                # off, auto or required
  ui: read                        # off, read or full
  heartbeat_log: false            # a line for each loop_wait, with Patroni's messages
  notify:                         # the same on all members
    min_severity: warning         # info, warning or critical
    ntfy: {url: "https://ntfy.example.com/databases", token_file: /etc/pgha/ntfy.token, min_severity: critical}
    webhook: {url_file: /etc/pgha/webhook.url}
    alertmanager: {url: "http://10.0.0.9:9093", token: alertmanager-token}
  poolers:                        # PgBouncer instances to pause during a switchover; the same on all members
    addresses: [10.0.0.5:6432, poolers.example.com:6432]
    on_members: false
    user: pgha_pooler
    password_file: /etc/pgha/pooler.password
    databases: [app]
    route: 10.0.0.5:5000
    auth_query: true
    drain_timeout: 5s
    pause_timeout: 30s
  # Cluster-wide settings, applied to /config whenever they change in this file.
  # declared: {synchronous_mode: quorum, postgresql: {parameters: {work_mem: 16MB}}}
  # Roles and databases in a file of their own, which the leader applies continuously.
  # declaration: /etc/pgha/declaration/cluster.yml
  credentials:                    # of roles with generated passwords
    addresses: [db.example.com:5000]
    # On Kubernetes: role_secret: "pg-role-{role}", member_secret: pg-credentials
  # For pods of a StatefulSet, whose names are those of the members:
  # kubernetes: {role_label: role, leader_label_value: primary, follower_label_value: replica, proxy: pg-proxy}
  etcd:                           # a member of etcd that pgha runs in a process of its own
    enabled: true
    managed_by: agent             # agent or service: its supervisor
    name: pg1
    data_dir: /var/lib/pgha/etcd
    listen_client: 10.0.0.1:2379
    listen_peer: 10.0.0.1:2380
    advertise_client: 10.0.0.1:2379
    advertise_peer: 10.0.0.1:2380
    seeds: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]
    remove_unlisted: true
    heartbeat_interval: 0.1
    election_timeout: 0.5
  tls:
    secret_file: /etc/pgha/cluster.secret
    # or secret: TEXT
    # or ca_file: PATH, cert_file: PATH, key_file: PATH and member_name: NAME
    hosts: [db.example.com, 10.0.0.100]
    mode: required                # required or permissive
    etcd: true
    postgresql: false
