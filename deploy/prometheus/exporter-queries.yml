# Queries for postgres_exporter (--extend.query-path) that the alerts need in addition to its built-in metrics. None
# returns a row per table or session, so the number of series does not grow with them. A query without "master" runs
# in each database of --include-databases.

# This replaces a built-in query of the same name, which fails on a standby that has slots.
pg_replication_slots:
  master: true
  query: |
    SELECT slot_name, coalesce(database, '') AS database, active, coalesce(
      CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - restart_lsn,
      0)::float8 AS pg_wal_lsn_diff
    FROM pg_replication_slots
  metrics:
    - slot_name: {usage: LABEL, description: Name of the slot.}
    - database: {usage: LABEL, description: Database of a logical slot.}
    - active: {usage: GAUGE, description: 1 if the slot is in use.}
    - pg_wal_lsn_diff: {usage: GAUGE, description: Bytes of WAL after the slot's restart position.}

pg_connections:
  master: true
  query: |
    SELECT count(*) AS used,
      current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
        - coalesce(current_setting('reserved_connections', true)::int, 0) AS allowed
    FROM pg_stat_activity WHERE backend_type = 'client backend'
  metrics:
    - used: {usage: GAUGE, description: Client sessions.}
    - allowed: {usage: GAUGE, description: Connections that are not reserved for privileged roles.}

pg_lock_wait:
  master: true
  query: |
    SELECT count(*) AS sessions,
      coalesce(extract(epoch FROM clock_timestamp() - min(waitstart)), 0)::float8 AS longest_seconds
    FROM pg_locks WHERE NOT granted
  metrics:
    - sessions: {usage: GAUGE, description: Sessions that wait for a lock.}
    - longest_seconds: {usage: GAUGE, description: Duration of the longest current wait for a lock.}

pg_wraparound:
  master: true
  query: |
    SELECT datname, greatest(age(datfrozenxid), mxid_age(datminmxid)) AS age FROM pg_database
  metrics:
    - datname: {usage: LABEL, description: Name of the database.}
    - age: {usage: GAUGE, description: Age of the oldest unfrozen transaction ID or multixact ID.}

# A table that does not change is never vacuumed and needs no vacuum. Only tables with enough dead rows to trigger
# autovacuum are counted.
pg_vacuum_due:
  query: |
    SELECT current_database() AS datname, count(*) AS tables,
      coalesce(extract(epoch FROM now() - min(
        coalesce(greatest(s.last_vacuum, s.last_autovacuum), pg_postmaster_start_time()))), 0)::float8 AS oldest_seconds
    FROM pg_stat_user_tables s
    JOIN pg_class c ON c.oid = s.relid AND c.relpersistence <> 't'
    CROSS JOIN LATERAL (
      SELECT max(option_value) FILTER (WHERE option_name = 'autovacuum_vacuum_threshold') AS threshold,
        max(option_value) FILTER (WHERE option_name = 'autovacuum_vacuum_scale_factor') AS scale_factor
      FROM pg_options_to_table(c.reloptions)) o
    WHERE s.n_dead_tup > coalesce(o.threshold, current_setting('autovacuum_vacuum_threshold'))::float8
      + coalesce(o.scale_factor, current_setting('autovacuum_vacuum_scale_factor'))::float8 * greatest(c.reltuples, 0)
  metrics:
    - datname: {usage: LABEL, description: Name of the database.}
    - tables: {usage: GAUGE, description: Tables with enough dead rows for autovacuum.}
    - oldest_seconds: {usage: GAUGE, description: Longest time since one of these tables was vacuumed.}
