# Run with: promtool test rules alerts_test.yml
# Each case has several clusters, whose scope describes their data. Only the clusters in exp_samples may fire.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: PghaNoPrimary
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", scope="only-standbys", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="only-standbys", name="a"}', values: 0+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="only-standbys", name="a"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="primary-stopped", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="primary-stopped", name="a"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="primary-stopped", name="a"}', values: 0+0x90}
      - {series: 'up{job="pgha", scope="agents-down"}', values: 0+0x90}
      - {series: 'up{job="pgha", scope="targets-removed"}', values: 1 stale}
      - {series: 'up{job="pgha", scope="healthy", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="healthy", name="a"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="healthy", name="a"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="healthy", name="b"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="healthy", name="b"}', values: 0+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="healthy", name="b"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="standby-cluster", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="standby-cluster", name="a"}', values: 0+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="standby-cluster", name="a"}', values: 1+0x90}
      - {series: 'patroni_standby_leader{job="pgha", scope="standby-cluster", name="a"}', values: 1+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaNoPrimary", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaNoPrimary", alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{scope="only-standbys"}', value: 1}
          - {labels: '{scope="primary-stopped"}', value: 1}
          - {labels: '{scope="agents-down"}', value: 1}
          - {labels: '{scope="targets-removed"}', value: 1}

  - name: PghaMultiplePrimaries
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", scope="two", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="two", name="a"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="two", name="a"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="two", name="b"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="two", name="b"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="two", name="b"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="one", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="one", name="a"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="one", name="a"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="one", name="b"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="one", name="b"}', values: 0+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="one", name="b"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="one-fenced", name="a"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="one-fenced", name="a"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="one-fenced", name="a"}', values: 1+0x90}
      - {series: 'up{job="pgha", scope="one-fenced", name="b"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="one-fenced", name="b"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="one-fenced", name="b"}', values: 0+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaMultiplePrimaries", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaMultiplePrimaries", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="two"}', value: 1}

  - name: PghaPrimaryStalled
    interval: 15s
    input_series:
      - {series: 'pgha_problem{job="pgha", scope="lasting", code="server_stalled", severity="critical"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="one-scrape", code="server_stalled", severity="critical"}', values: _ 1 stale}
      - {series: 'pgha_problem{job="pgha", scope="other", code="disk_full", severity="critical"}', values: 1+0x90}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaPrimaryStalled", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="lasting"}', value: 1}
          - {labels: '{scope="one-scrape"}', value: 1}
      - expr: 'count by (scope) (ALERTS{alertname="PghaPrimaryStalled", alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {labels: '{scope="lasting"}', value: 1}

  - name: PghaDataDamaged
    interval: 1m
    input_series:
      - {series: 'pgha_problem{job="pgha", scope="damaged", code="data_damaged", severity="critical"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="other", code="disk_full", severity="critical"}', values: 1+0x90}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaDataDamaged", alertstate="firing"})'
        eval_time: 0m
        exp_samples:
          - {labels: '{scope="damaged"}', value: 1}

  - name: PghaFailover
    interval: 1m
    input_series:
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", scope="lost", phase="total", cause="leader_lost"}', values: 0+0x16 1+0x7}
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", scope="resigned", phase="total", cause="leader_resigned"}', values: 0+0x16 1+0x7}
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", scope="switchover", phase="total", cause="switchover"}', values: 0+0x16 1+0x7}
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", scope="earlier", phase="total", cause="leader_lost"}', values: 0 1+0x30}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaFailover", alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{scope="lost"}', value: 1}
          - {labels: '{scope="resigned"}', value: 1}

  - name: PghaTransactionsDiscarded
    interval: 1m
    input_series:
      - {series: 'pgha_rejoin_lost_transactions_total{job="pgha", scope="discarded", name="a"}', values: 0+0x75 2+0x15}
      - {series: 'pgha_rejoin_lost_transactions_total{job="pgha", scope="before-first-scrape", name="a"}', values: _x75 2+0x15}
      - {series: 'pgha_rejoin_lost_transactions_total{job="pgha", scope="long-ago", name="a"}', values: 2+0x90}
      - {series: 'pgha_rejoin_lost_transactions_total{job="pgha", scope="restarted", name="a"}', values: 2+0x75 0+0x15}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaTransactionsDiscarded", alertstate="firing"})'
        eval_time: 80m
        exp_samples:
          - {labels: '{scope="discarded"}', value: 1}
          - {labels: '{scope="before-first-scrape"}', value: 1}

  - name: PghaMemberDown without a target
    interval: 1m
    input_series:
      - {series: 'pgha_member_missing{job="pgha", scope="missing", name="a", member="c"}', values: 1+0x90}
      - {series: 'pgha_member_missing{job="pgha", scope="missing", name="b", member="c"}', values: 1+0x90}
      - {series: 'pgha_member_missing{job="pgha", scope="present", member="c"}', values: 0+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaMemberDown", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaMemberDown", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="missing"}', value: 1}

  - name: PghaMemberDown by its target
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", scope="down"}', values: 0+0x90}
      - {series: 'up{job="pgha", scope="up"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="down"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="down"}', values: 1+0x90}
      - {series: 'patroni_primary{job="pgha", scope="up"}', values: 1+0x90}
      - {series: 'patroni_postgres_running{job="pgha", scope="up"}', values: 1+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaMemberDown", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaMemberDown", alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{scope="down"}', value: 1}

  - name: PghaReplicationLagBytes
    interval: 1m
    input_series:
      - {series: 'pgha_replication_lag_bytes{job="pgha", scope="above"}', values: 100000001+0x90}
      - {series: 'pgha_replication_lag_bytes{job="pgha", scope="below"}', values: 100000000+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaReplicationLagBytes", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaReplicationLagBytes", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaReplicationLagSeconds
    interval: 1m
    input_series:
      - {series: 'pgha_replication_lag_seconds{job="pgha", scope="above"}', values: 61+0x90}
      - {series: 'pgha_replication_lag_seconds{job="pgha", scope="below"}', values: 60+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaReplicationLagSeconds", alertstate="firing"})', eval_time: 1m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaReplicationLagSeconds", alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaStoreUnreachable
    interval: 1m
    input_series:
      - {series: 'pgha_problem{job="pgha", scope="unreachable", code="etcd_unreachable", severity="warning"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="one-endpoint", code="etcd_endpoint_unhealthy", severity="warning"}', values: 1+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaStoreUnreachable", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaStoreUnreachable", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="unreachable"}', value: 1}

  - name: PghaCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'pgha_tls_certificate_expiry_timestamp_seconds{job="pgha", scope="inside"}', values: 1209659+0x90}
      - {series: 'pgha_tls_certificate_expiry_timestamp_seconds{job="pgha", scope="outside"}', values: 1209660+0x90}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaCertificateExpiring", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="inside"}', value: 1}

  - name: PghaCriticalProblem
    interval: 1m
    input_series:
      - {series: 'pgha_problem{job="pgha", scope="critical", code="disk_full", severity="critical"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="warning", code="not_streaming", severity="warning"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="own-alert", code="no_leader", severity="critical"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="own-alert", code="server_stalled", severity="critical"}', values: 1+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaCriticalProblem", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaCriticalProblem", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="critical"}', value: 1}

  - name: PghaProblem
    interval: 1m
    input_series:
      - {series: 'pgha_problem{job="pgha", scope="warning", code="not_streaming", severity="warning"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="info", code="paused", severity="info"}', values: 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="own-alert", code="member_missing", severity="warning"}', values: 1+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaProblem", alertstate="firing"})', eval_time: 14m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaProblem", alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{scope="warning"}', value: 1}

  - name: PghaDiskUsageHigh
    interval: 1m
    input_series:
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="above", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="above", volume="data"}', values: 299+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="below", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="below", volume="data"}', values: 301+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaDiskUsageHigh", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaDiskUsageHigh", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaDiskUsageCritical
    interval: 1m
    input_series:
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="above", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="above", volume="data"}', values: 149+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="below", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="below", volume="data"}', values: 151+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaDiskUsageCritical", alertstate="firing"})', eval_time: 0m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaDiskUsageCritical", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  # The names give the time that is left 15 minutes before the evaluation.
  - name: PghaDiskFullSoon
    interval: 1m
    input_series:
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="in-359-minutes", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="in-359-minutes", volume="data"}', values: 434-1x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="in-361-minutes", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="in-361-minutes", volume="data"}', values: 436-1x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="half-empty", volume="data"}', values: 680+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="half-empty", volume="data"}', values: 434-1x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="shrinking", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="shrinking", volume="data"}', values: 100+1x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="constant", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_free_bytes{job="pgha", scope="constant", volume="data"}', values: 100+0x90}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaDiskFullSoon", alertstate="firing"})'
        eval_time: 90m
        exp_samples:
          - {labels: '{scope="in-359-minutes"}', value: 1}

  - name: PghaSlotRetainsWAL
    interval: 1m
    input_series:
      - {series: 'pgha_slot_retained_wal_bytes{job="pgha", scope="above", slot="s"}', values: 101+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="above", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_slot_retained_wal_bytes{job="pgha", scope="above-on-wal-volume", slot="s"}', values: 11+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="above-on-wal-volume", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="above-on-wal-volume", volume="wal"}', values: 100+0x90}
      - {series: 'pgha_slot_retained_wal_bytes{job="pgha", scope="below", slot="s"}', values: 100+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="below", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_slot_retained_wal_bytes{job="pgha", scope="below-on-wal-volume", slot="s"}', values: 10+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="below-on-wal-volume", volume="data"}', values: 1000+0x90}
      - {series: 'pgha_disk_size_bytes{job="pgha", scope="below-on-wal-volume", volume="wal"}', values: 100+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaSlotRetainsWAL", alertstate="firing"})', eval_time: 14m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaSlotRetainsWAL", alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}
          - {labels: '{scope="above-on-wal-volume"}', value: 1}

  - name: PghaArchiveFailing
    interval: 1m
    input_series:
      - {series: 'pgha_problem{job="pgha", scope="failing", code="archiving_failed", severity="warning"}', values: 1 stale}
      - {series: 'pgha_problem{job="pgha", scope="failing", code="archiving_failed", severity="critical"}', values: _ 1+0x90}
      - {series: 'pgha_problem{job="pgha", scope="recovered", code="archiving_failed", severity="warning"}', values: 1+0x3 stale}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaArchiveFailing", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaArchiveFailing", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="failing"}', value: 1}

  - name: PghaExporterDown
    interval: 1m
    input_series:
      - {series: 'up{job="pgha-postgres", scope="exporter-down"}', values: 0+0x90}
      - {series: 'up{job="pgha-postgres", scope="login-fails"}', values: 1+0x90}
      - {series: 'pg_up{job="pgha-postgres", scope="login-fails"}', values: 0+0x90}
      - {series: 'up{job="pgha-postgres", scope="healthy"}', values: 1+0x90}
      - {series: 'pg_up{job="pgha-postgres", scope="healthy"}', values: 1+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaExporterDown", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaExporterDown", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="exporter-down"}', value: 1}
          - {labels: '{scope="login-fails"}', value: 1}

  - name: PghaConnectionsHigh
    interval: 1m
    input_series:
      - {series: 'pg_connections_used{job="pgha-postgres", scope="above"}', values: 81+0x90}
      - {series: 'pg_connections_allowed{job="pgha-postgres", scope="above"}', values: 100+0x90}
      - {series: 'pg_connections_used{job="pgha-postgres", scope="below"}', values: 80+0x90}
      - {series: 'pg_connections_allowed{job="pgha-postgres", scope="below"}', values: 100+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaConnectionsHigh", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaConnectionsHigh", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaConnectionsCritical
    interval: 1m
    input_series:
      - {series: 'pg_connections_used{job="pgha-postgres", scope="above"}', values: 86+0x90}
      - {series: 'pg_connections_allowed{job="pgha-postgres", scope="above"}', values: 100+0x90}
      - {series: 'pg_connections_used{job="pgha-postgres", scope="below"}', values: 85+0x90}
      - {series: 'pg_connections_allowed{job="pgha-postgres", scope="below"}', values: 100+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaConnectionsCritical", alertstate="firing"})', eval_time: 1m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaConnectionsCritical", alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaLockWait
    interval: 1m
    input_series:
      - {series: 'pg_lock_wait_longest_seconds{job="pgha-postgres", scope="above"}', values: 31+0x90}
      - {series: 'pg_lock_wait_longest_seconds{job="pgha-postgres", scope="below"}', values: 30+0x90}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaLockWait", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaDeadlocks
    interval: 1m
    input_series:
      - {series: 'pg_stat_database_deadlocks{job="pgha-postgres", scope="new"}', values: 7+0x13 8+0x5}
      - {series: 'pg_stat_database_deadlocks{job="pgha-postgres", scope="old"}', values: 7 8+0x20}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaDeadlocks", alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{scope="new"}', value: 1}

  - name: PghaCacheHitRatioLow
    interval: 1m
    input_series:
      - {series: 'pg_stat_database_blks_hit{job="pgha-postgres", scope="below"}', values: 0+949000x90}
      - {series: 'pg_stat_database_blks_read{job="pgha-postgres", scope="below"}', values: 0+51000x90}
      - {series: 'pg_stat_database_blks_hit{job="pgha-postgres", scope="above"}', values: 0+951000x90}
      - {series: 'pg_stat_database_blks_read{job="pgha-postgres", scope="above"}', values: 0+49000x90}
      - {series: 'pg_stat_database_blks_hit{job="pgha-postgres", scope="nearly-idle"}', values: 0+0x90}
      - {series: 'pg_stat_database_blks_read{job="pgha-postgres", scope="nearly-idle"}', values: 0+5900x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaCacheHitRatioLow", alertstate="firing"})', eval_time: 29m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaCacheHitRatioLow", alertstate="firing"})'
        eval_time: 45m
        exp_samples:
          - {labels: '{scope="below"}', value: 1}

  - name: PghaVacuumOverdue
    interval: 1m
    input_series:
      - {series: 'pg_vacuum_due_oldest_seconds{job="pgha-postgres", scope="above"}', values: 86401+0x90}
      - {series: 'pg_vacuum_due_oldest_seconds{job="pgha-postgres", scope="below"}', values: 86400+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaVacuumOverdue", alertstate="firing"})', eval_time: 59m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaVacuumOverdue", alertstate="firing"})'
        eval_time: 1h
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaWraparoundWarning
    interval: 1m
    input_series:
      - {series: 'pg_wraparound_age{job="pgha-postgres", scope="above"}', values: 1000000001+0x90}
      - {series: 'pg_wraparound_age{job="pgha-postgres", scope="below"}', values: 1000000000+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaWraparoundWarning", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaWraparoundWarning", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  - name: PghaWraparoundCritical
    interval: 1m
    input_series:
      - {series: 'pg_wraparound_age{job="pgha-postgres", scope="above"}', values: 1500000001+0x90}
      - {series: 'pg_wraparound_age{job="pgha-postgres", scope="below"}', values: 1500000000+0x90}
    promql_expr_test:
      - {expr: 'count by (scope) (ALERTS{alertname="PghaWraparoundCritical", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (scope) (ALERTS{alertname="PghaWraparoundCritical", alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{scope="above"}', value: 1}
