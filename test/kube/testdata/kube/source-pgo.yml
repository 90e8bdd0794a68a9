# Patroni as PGO configures it. Its roles have no passwords, and pg_wal is a symbolic link.
bootstrap:
  initdb: [{encoding: UTF8}, {waldir: /pgdata/data_wal}, data-checksums]
  dcs:
    loop_wait: 2
    postgresql:
      use_slots: false
      parameters:
        archive_mode: "on"
        archive_command: pgbackrest --stanza=db archive-push "%p"
        restore_command: pgbackrest --stanza=db archive-get %f "%p"
        archive_timeout: 60s
        jit: "off"
        log_directory: /pgdata/logs
        logging_collector: "on"
        shared_buffers: 32MB
        shared_preload_libraries: pgaudit,pg_stat_statements
        ssl: "on"
        ssl_ca_file: /tls/ca.crt
        ssl_cert_file: /tls/tls.crt
        ssl_key_file: /tls/tls.key
        wal_level: logical
      pg_hba:
        - local all postgres peer
        - hostssl replication _crunchyrepl all cert
        - host all _crunchyrepl all reject
        - hostssl all all all scram-sha-256
postgresql:
  data_dir: /pgdata/data
  use_unix_socket: true
  authentication:
    superuser: {username: postgres}
    replication: {username: _crunchyrepl}
