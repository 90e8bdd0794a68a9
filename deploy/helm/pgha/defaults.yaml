# Code generated from internal/profile and values.yaml by `make gen`. DO NOT EDIT.
# The values override these defaults. tuning applies unless settings.pgha.tune is false.
pgHba:
  - local all all trust
  - local replication all trust
  - hostssl replication all all scram-sha-256 clientcert=verify-ca
  - hostssl all @/run/postgresql/member-roles all scram-sha-256 clientcert=verify-ca
  - hostssl all all all scram-sha-256
settings:
  failsafe_mode: true
  loop_wait: 3
  maximum_lag_on_failover: 1048576
  pgha:
    keep_slots: true
  postgresql:
    use_pg_rewind: true
    use_slots: true
  retry_timeout: 3
  synchronous_mode: quorum
  ttl: 30
tuning:
  pgha:
    tune: true
  postgresql:
    parameters:
      max_connections: 300
      wal_level: logical
