# Alerts for pgha clusters. They need the jobs and target labels in prometheus.yml. Each has a runbook in
# docs/how-to/alerts.md and a case in the tests next to this file.
#
# One cause raises one alert: a rule leaves out with "unless" what another alert explains.
#
# Every selector names its job, because the Helm chart extends that matcher to select one release.
groups:
  - name: pgha-cluster
    rules:
      # In these two, "name" is the member that a series concerns, instead of the one that has reported it.
      - record: name:pgha_problem:max
        expr: |
          max by (job, namespace, scope, name, code, severity, service) (
            label_replace(label_replace(pgha_problem{job="pgha"}, "reporter", "$1", "name", "(.*)"), "name", "$1", "peer", "(.+)")
          ) > 0

      - record: name:pgha_member_missing:max
        expr: |
          label_replace(max by (job, namespace, scope, member) (pgha_member_missing{job="pgha"}), "name", "$1", "member", "(.+)")

      # 1 for a member whose other problems are mostly symptoms: it is down or cut off, or its disk is full.
      - record: name:pgha_failed:max
        expr: |
          max by (job, namespace, scope, name) (
            up{job="pgha"} == bool 0
            or name:pgha_member_missing:max{job="pgha"}
            or name:pgha_problem:max{job="pgha", code=~"disk_full|etcd_unreachable"} > bool 0
          )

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

      # A missing member may have no target. It may also be known only by the name of its slot, so it is counted
      # instead of being matched with the targets that are down.
      - alert: PghaMemberDown
        expr: |
          group by (namespace, scope, name) (
            up{job="pgha"} == 0
            or name:pgha_member_missing:max{job="pgha"} == 1
            unless on (namespace, scope) (
              sum by (namespace, scope) (name:pgha_member_missing:max{job="pgha"}) <= count by (namespace, scope) (
                (up{job="pgha"} == 0 or name:pgha_problem:max{job="pgha", code="etcd_unreachable"})
                unless on (namespace, scope, name) name:pgha_member_missing:max{job="pgha"} == 0
              )
            )
          )
          unless on (namespace, scope) ALERTS{alertname="PghaNoPrimary", alertstate="firing"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.scope }}/{{ $labels.name }} is down or unreachable"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghamemberdown

      # A member that went down in the same period has its own alert.
      - alert: PghaFailover
        expr: |
          sum by (namespace, scope, name, cause) (increase(
            pgha_role_change_duration_seconds_count{job="pgha", phase="total", cause=~"leader_lost|leader_resigned"}[15m]
          )) > 0
          unless on (namespace, scope) (
            max_over_time(ALERTS{alertname="PghaMemberDown", alertstate="firing"}[15m])
            unless ALERTS{alertname="PghaMemberDown", alertstate="firing"} offset 15m
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} failed over to {{ $labels.name }} ({{ $labels.cause }})"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghafailover

      # A member often rejoins before its first scrape after an outage, and increase() would miss that.
      - alert: PghaTransactionsDiscarded
        expr: |
          pgha_rejoin_lost_transactions_total{job="pgha"} > 0
          unless pgha_rejoin_lost_transactions_total{job="pgha"} == pgha_rejoin_lost_transactions_total{job="pgha"} offset 1h
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.scope }}/{{ $labels.name }} discarded transactions to rejoin the cluster"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghatransactionsdiscarded

      - alert: PghaReplicationLagBytes
        expr: |
          pgha_replication_lag_bytes{job="pgha"} > 100e6
          unless on (namespace, scope, name) (name:pgha_failed:max{job="pgha"} == 1 or pgha_replication_lag_seconds{job="pgha"} > 60)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Standby {{ $labels.scope }}/{{ $labels.name }} lags by {{ $value | humanize }}B"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghareplicationlagbytes

      - alert: PghaReplicationLagSeconds
        expr: |
          pgha_replication_lag_seconds{job="pgha"} > 60
          unless on (namespace, scope, name) name:pgha_failed:max{job="pgha"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Standby {{ $labels.scope }}/{{ $labels.name }} lags by {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghareplicationlagseconds

      - alert: PghaStoreUnreachable
        expr: |
          count by (namespace, scope) (pgha_problem{job="pgha", code="etcd_unreachable"} > 0)
          unless on (namespace, scope) ALERTS{alertname="PghaNoPrimary", alertstate="firing"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "In cluster {{ $labels.scope }}, {{ $value }} of the members cannot reach the consensus store"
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
            name:pgha_problem:max{job="pgha", severity="critical", code!~"archiving_failed|data_damaged|no_leader|server_stalled"}
            unless (
              name:pgha_problem:max{job="pgha", code=~"crash_loop|disk_full"}
              and on (namespace, scope, name) 1 - pgha_disk_free_bytes{job="pgha"} / pgha_disk_size_bytes{job="pgha"} > 0.85
            )
            unless (
              name:pgha_problem:max{job="pgha", code=~"leader_not_responding|pooler_stalled"}
              and on (namespace, scope) ALERTS{alertname="PghaNoPrimary"}
            )
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has the critical problem {{ $labels.code }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghacriticalproblem

      - alert: PghaProblem
        expr: |
          max by (namespace, scope, code) (
            name:pgha_problem:max{
              job="pgha", severity="warning", code!~"archiving_failed|certificate_expiring|etcd_unreachable|member_missing"
            }
            unless (
              (
                name:pgha_problem:max{job="pgha", code=~"etcd_endpoint_unhealthy|port_closed|service_failing|slow_response"}
                or name:pgha_problem:max{job="pgha", code=~"postgres_restarted|postgres_start_failed|postgres_stopped"}
                or name:pgha_problem:max{job="pgha", code=~"decision_blocked|failsafe_active|logical_slot_not_ready"}
                or name:pgha_problem:max{job="pgha", code=~"connection_failed|member_retains_wal|not_streaming|replication_lag"}
                or name:pgha_problem:max{job="pgha", code="service_stopped", service="pgha-etcd"}
              ) and on (namespace, scope, name) name:pgha_failed:max{job="pgha"} == 1
            )
            unless (
              name:pgha_problem:max{job="pgha", code=~"clone_no_space|disk_full"}
              and on (namespace, scope, name) 1 - pgha_disk_free_bytes{job="pgha"} / pgha_disk_size_bytes{job="pgha"} > 0.85
            )
            unless (
              name:pgha_problem:max{job="pgha", code=~"decision_blocked|no_sync_standby|not_streaming"}
              and on (namespace, scope) ALERTS{alertname="PghaNoPrimary"}
            )
            # From outside, a service that keeps failing looks stopped.
            unless (
              name:pgha_problem:max{job="pgha", code="service_stopped"}
              and ignoring (code) name:pgha_problem:max{job="pgha", code="service_failing"}
            )
            unless (
              name:pgha_problem:max{job="pgha", code="etcd_endpoint_unhealthy"}
              and ignoring (code) name:pgha_problem:max{job="pgha", code=~"service_failing|service_stopped"}
            )
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has the problem {{ $labels.code }}"
          runbook_url: https://github.com/pgha/pgha/blob/main/docs/how-to/alerts.md#pghaproblem

  - name: pgha-storage
    rules:
      - alert: PghaDiskUsageHigh
        expr: |
          1 - pgha_disk_free_bytes{job="pgha"} / pgha_disk_size_bytes{job="pgha"} > 0.70
          unless on (namespace, scope, name, volume) ALERTS{alertname="PghaDiskUsageCritical", alertstate="firing"}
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
          unless on (namespace, scope, name, volume) ALERTS{alertname="PghaDiskUsageCritical", alertstate="firing"}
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
        expr: max without (severity) (pgha_problem{job="pgha", code="archiving_failed"}) > 0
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
        expr: |
          (up{job="pgha-postgres"} == 0 or pg_up{job="pgha-postgres"} == 0)
          unless on (namespace, scope, name) name:pgha_failed:max{job="pgha"} == 1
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
