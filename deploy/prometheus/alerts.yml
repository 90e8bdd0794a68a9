# Alerts for pgha clusters. They need the jobs and target labels in prometheus.yml. Each has a runbook in
# docs/how-to/alerts.md and a case in the tests next to this file.
#
# Every selector names its job, because the Helm chart extends that matcher to select one release.
groups:
  - name: pgha-cluster
    rules:
      # The range keeps a cluster visible when service discovery has removed all its targets.
      - alert: PghaNoPrimary
        expr: |
          count by (namespace, scope) (last_over_time(up{job="pgha"}[1h]))
          unless on (namespace, scope) (
            (patroni_primary{job="pgha"} == 1 or patroni_standby_leader{job="pgha"} == 1)
            and patroni_postgres_running{job="pgha"} == 1
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has no running primary"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghanoprimary

      # Members are scraped at different times, so a role change can briefly look like two primaries.
      - alert: PghaMultiplePrimaries
        expr: |
          count by (namespace, scope) (
            patroni_primary{job="pgha"} == 1 and patroni_postgres_running{job="pgha"} == 1
          ) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has {{ $value }} running primaries"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghamultipleprimaries

      # The problem ends with the failover, usually after ten seconds. The range keeps the alert long enough to be sent.
      - alert: PghaPrimaryStalled
        expr: max_over_time(pgha_problem{job="pgha", code="server_stalled"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The primary {{ $labels.scope }}/{{ $labels.name }} has stalled: its disk or a process hangs"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaprimarystalled

      - alert: PghaDataDamaged
        expr: pgha_problem{job="pgha", code="data_damaged"} > 0
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.scope }}/{{ $labels.name }} has damaged data pages"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghadatadamaged

      - alert: PghaFailover
        expr: |
          sum by (namespace, scope, name, cause) (increase(
            pgha_role_change_duration_seconds_count{job="pgha", phase="total", cause=~"leader_lost|leader_resigned"}[15m]
          )) > 0
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} failed over to {{ $labels.name }} ({{ $labels.cause }})"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghafailover

      - alert: PghaCommitsCanceled
        expr: increase(pgha_sync_waits_cancelled_total{job="pgha"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The primary {{ $labels.scope }}/{{ $labels.name }} acknowledged commits that no standby had confirmed"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghacommitscanceled

      # A member often rejoins before its first scrape after an outage, and increase() would miss that.
      - alert: PghaTransactionsDiscarded
        expr: |
          pgha_rejoin_lost_transactions_total{job="pgha"} > 0
          unless pgha_rejoin_lost_transactions_total{job="pgha"} == pgha_rejoin_lost_transactions_total{job="pgha"} offset 1h
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.scope }}/{{ $labels.name }} discarded transactions to rejoin the cluster"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghatransactionsdiscarded

      - alert: PghaMemberMissing
        expr: max by (namespace, scope, member) (pgha_member_missing{job="pgha"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.member }} is missing from cluster {{ $labels.scope }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghamembermissing

      - alert: PghaAgentDown
        expr: up{job="pgha"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Could not scrape the agent of {{ $labels.scope }}/{{ $labels.name }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaagentdown

      - alert: PghaReplicationLagBytes
        expr: pgha_replication_lag_bytes{job="pgha"} > 100e6
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Standby {{ $labels.scope }}/{{ $labels.name }} lags by {{ $value | humanize }}B"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghareplicationlagbytes

      - alert: PghaReplicationLagSeconds
        expr: pgha_replication_lag_seconds{job="pgha"} > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Standby {{ $labels.scope }}/{{ $labels.name }} lags by {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghareplicationlagseconds

      - alert: PghaStoreUnreachable
        expr: pgha_problem{job="pgha", code="etcd_unreachable"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.scope }}/{{ $labels.name }} cannot reach the consensus store"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghastoreunreachable

      - alert: PghaCertificateExpiring
        expr: pgha_tls_certificate_expiry_timestamp_seconds{job="pgha"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.scope }}/{{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghacertificateexpiring

      - alert: PghaPaused
        expr: max by (namespace, scope) (patroni_is_paused{job="pgha"}) == 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "Automatic failover of cluster {{ $labels.scope }} has been paused for a day"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghapaused

      # The next two alerts cover every problem that has no alert of its own.
      - alert: PghaCriticalProblem
        expr: |
          max by (namespace, scope, code) (
            pgha_problem{job="pgha", severity="critical", code!~"data_damaged|no_leader|server_stalled"}
          ) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has the critical problem {{ $labels.code }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghacriticalproblem

      - alert: PghaProblem
        expr: |
          max by (namespace, scope, code) (pgha_problem{
            job="pgha", severity="warning", code!~"archiving_failed|certificate_expiring|etcd_unreachable|member_missing"
          }) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has the problem {{ $labels.code }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaproblem

  - name: pgha-storage
    rules:
      - alert: PghaDiskUsageHigh
        expr: 1 - pgha_disk_free_bytes{job="pgha"} / pgha_disk_size_bytes{job="pgha"} > 0.70
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.volume }} volume of {{ $labels.scope }}/{{ $labels.name }} is {{ $value | humanizePercentage }} full"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghadiskusagehigh

      - alert: PghaDiskUsageCritical
        expr: 1 - pgha_disk_free_bytes{job="pgha"} / pgha_disk_size_bytes{job="pgha"} > 0.85
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.volume }} volume of {{ $labels.scope }}/{{ $labels.name }} is {{ $value | humanizePercentage }} full"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghadiskusagecritical

      # The second condition ignores the fast but limited growth of a new member.
      - alert: PghaDiskFullSoon
        expr: |
          pgha_disk_free_bytes{job="pgha"} / -(deriv(pgha_disk_free_bytes{job="pgha"}[1h]) < 0) < 6 * 3600
          and 1 - pgha_disk_free_bytes{job="pgha"} / pgha_disk_size_bytes{job="pgha"} > 0.5
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.volume }} volume of {{ $labels.scope }}/{{ $labels.name }} will be full in {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghadiskfullsoon

      - alert: PghaSlotRetainsWAL
        expr: |
          pgha_slot_retained_wal_bytes{job="pgha"} / ignoring (slot, volume) group_left () (
            pgha_disk_size_bytes{job="pgha", volume="wal"} or ignoring (volume) pgha_disk_size_bytes{job="pgha"}
          ) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Slot {{ $labels.slot }} on {{ $labels.scope }}/{{ $labels.name }} retains WAL that fills {{ $value | humanizePercentage }} of the volume"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaslotretainswal

      - alert: PghaArchiveFailing
        expr: pgha_problem{job="pgha", code="archiving_failed"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "WAL archiving is failing on {{ $labels.scope }}/{{ $labels.name }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaarchivefailing

      - alert: PghaBackupStale
        expr: |
          time() - max by (namespace, scope) (
            pgha_backup_last_success_timestamp_seconds{job="pgha", kind="backup"}
          ) > 36 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has had no successful backup for 36 hours"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghabackupstale

      # The default schedule takes a full backup every 7 days. The eighth day allows for a slow or repeated backup.
      - alert: PghaFullBackupStale
        expr: time() - max by (namespace, scope) (pgha_backup_last_full_timestamp_seconds{job="pgha"}) > 8 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has had no full backup for 8 days"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghafullbackupstale

      # The offset gives a new cluster time for its first weekly test restore.
      - alert: PghaBackupUnverified
        expr: |
          max by (namespace, scope) (pgha_backup_last_success_timestamp_seconds{job="pgha", kind="backup"}) > 0
          and on (namespace, scope) pgha_backup_last_success_timestamp_seconds{job="pgha", kind="backup"} offset 8d > 0
          unless on (namespace, scope)
            time() - pgha_backup_last_success_timestamp_seconds{job="pgha", kind="verify"} <= 8 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has had no successful test restore for 8 days"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghabackupunverified

  - name: pgha-postgresql
    rules:
      - alert: PghaExporterDown
        expr: up{job="pgha-postgres"} == 0 or pg_up{job="pgha-postgres"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Could not collect the PostgreSQL metrics of {{ $labels.scope }}/{{ $labels.name }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaexporterdown

      - alert: PghaConnectionsHigh
        expr: pg_connections_used{job="pgha-postgres"} / pg_connections_allowed{job="pgha-postgres"} > 0.80
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} uses {{ $value | humanizePercentage }} of its connections"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaconnectionshigh

      - alert: PghaConnectionsCritical
        expr: pg_connections_used{job="pgha-postgres"} / pg_connections_allowed{job="pgha-postgres"} > 0.85
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} uses {{ $value | humanizePercentage }} of its connections"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaconnectionscritical

      - alert: PghaLockWait
        expr: pg_lock_wait_longest_seconds{job="pgha-postgres"} > 30
        labels: {severity: warning}
        annotations:
          summary: "A session on {{ $labels.scope }}/{{ $labels.name }} has waited {{ $value | humanizeDuration }} for a lock"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghalockwait

      - alert: PghaDeadlocks
        expr: increase(pg_stat_database_deadlocks{job="pgha-postgres"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Deadlock in database {{ $labels.datname }} on {{ $labels.scope }}/{{ $labels.name }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghadeadlocks

      # The ratio of a database that reads few blocks is meaningless.
      - alert: PghaCacheHitRatioLow
        expr: |
          rate(pg_stat_database_blks_hit{job="pgha-postgres"}[15m]) / (
            rate(pg_stat_database_blks_hit{job="pgha-postgres"}[15m])
            + (rate(pg_stat_database_blks_read{job="pgha-postgres"}[15m]) > 100)
          ) < 0.95
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The cache hit ratio of database {{ $labels.datname }} on {{ $labels.scope }}/{{ $labels.name }} is {{ $value | humanizePercentage }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghacachehitratiolow

      - alert: PghaVacuumOverdue
        expr: pg_vacuum_due_oldest_seconds{job="pgha-postgres"} > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A table in database {{ $labels.datname }} on {{ $labels.scope }}/{{ $labels.name }} needs a vacuum and has had none for {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghavacuumoverdue

      - alert: PghaWraparoundWarning
        expr: max by (namespace, scope, datname) (pg_wraparound_age{job="pgha-postgres"}) > 1e9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The oldest transaction ID in database {{ $labels.datname }} of {{ $labels.scope }} has the age {{ $value | humanize }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghawraparoundwarning

      - alert: PghaWraparoundCritical
        expr: max by (namespace, scope, datname) (pg_wraparound_age{job="pgha-postgres"}) > 1.5e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Database {{ $labels.datname }} of {{ $labels.scope }} is close to transaction ID wraparound"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghawraparoundcritical

      - record: scope:pg_transactions:rate5m
        expr: |
          sum by (job, namespace, scope) (
            rate(pg_stat_database_xact_commit{job="pgha-postgres"}[5m])
            + rate(pg_stat_database_xact_rollback{job="pgha-postgres"}[5m])
          )

      # Comparing with the range of a whole week keeps nights and weekends from counting as unusual.
      - alert: PghaTransactionRateUnusual
        expr: |
          (
            scope:pg_transactions:rate5m{job="pgha-postgres"} > 50
            > 2 * max_over_time(scope:pg_transactions:rate5m{job="pgha-postgres"}[7d] offset 2h)
            or scope:pg_transactions:rate5m{job="pgha-postgres"}
            < 0.5 * (quantile_over_time(0.01, scope:pg_transactions:rate5m{job="pgha-postgres"}[7d] offset 2h) > 50)
          ) and scope:pg_transactions:rate5m{job="pgha-postgres"} offset 1d
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} runs {{ $value | humanize }} transactions per second, far outside its usual range"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghatransactionrateunusual
