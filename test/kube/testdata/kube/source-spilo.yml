# Patroni as Zalando's operator and Spilo configure it, with the libraries that Debian has.
bootstrap:
  initdb: [{encoding: UTF8}, {locale: en_US.UTF-8}, data-checksums]
  dcs:
    loop_wait: 2
    slots: {pgha: {type: physical}}
    postgresql:
      parameters: {archive_mode: "on", max_connections: 150, password_encryption: md5}
postgresql:
  data_dir: /pgdata/data
  use_unix_socket: true
  authentication:
    superuser: {username: postgres, password: old-superuser-8c1f0b7e52d94a36}
    replication: {username: standby, password: spilo}
  parameters:
    archive_command: /scripts/archive.sh "%p" || true
    logging_collector: "on"
    log_destination: csvlog
    log_directory: ../pg_log
    shared_buffers: 32MB
    shared_preload_libraries: pg_stat_statements,pgextwlist,set_user,pg_cron
    extwlist.extensions: hstore,pg_trgm
    ssl: "on"
    ssl_ca_file: /tls/ca.crt
    ssl_cert_file: /tls/tls.crt
    ssl_key_file: /tls/tls.key
  pg_hba:
    - local all all trust
    - hostssl replication standby all md5
    - hostssl replication replicator all scram-sha-256 # added for the move
    - hostnossl all all all reject
    - hostssl all all all md5
