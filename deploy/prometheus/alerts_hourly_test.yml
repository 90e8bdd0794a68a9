# Like alerts_test.yml, for the alerts that span days. Evaluating them every minute would take too long.
rule_files: [alerts.yml]
evaluation_interval: 1h
tests:
  - name: PghaPaused
    interval: 1h
    input_series:
      - {series: 'patroni_is_paused{job="pgha", scope="a-day"}', values: 1+0x24}
      - {series: 'patroni_is_paused{job="pgha", scope="23-hours"}', values: 0 1+0x23}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaPaused", alertstate="firing"})'
        eval_time: 24h
        exp_samples:
          - {labels: '{scope="a-day"}', value: 1}

  # At 37h, the backup that ended at 3600 s is exactly 36 hours old.
  - name: PghaBackupStale
    interval: 1h
    input_series:
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="above", kind="backup"}', values: 3599+0x40}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="never", kind="backup"}', values: 0+0x40}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="below", kind="backup"}', values: 3600+0x40}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="below", kind="dump"}', values: 0+0x40}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaBackupStale", alertstate="firing"})'
        eval_time: 38h
        exp_samples:
          - {labels: '{scope="above"}', value: 1}
          - {labels: '{scope="never"}', value: 1}

  # At 193h, the full backup that ended at 3600 s is exactly 8 days old.
  - name: PghaFullBackupStale
    interval: 1h
    input_series:
      - {series: 'pgha_backup_last_full_timestamp_seconds{job="pgha", scope="above", repo="repo1"}', values: 3599+0x200}
      - {series: 'pgha_backup_last_full_timestamp_seconds{job="pgha", scope="below", repo="repo1"}', values: 3600+0x200}
      - {series: 'pgha_backup_last_full_timestamp_seconds{job="pgha", scope="weekly", repo="repo1"}', values: 1+0x168 608400+0x30}
      - {series: 'pgha_backup_last_full_timestamp_seconds{job="pgha", scope="weekly", repo="repo2"}', values: 1+0x200}
    promql_expr_test:
      - expr: 'count by (scope) (max_over_time(ALERTS{alertname="PghaFullBackupStale", alertstate="firing"}[9d]))'
        eval_time: 194h
        exp_samples:
          - {labels: '{scope="above"}', value: 1}

  # At 193h, the test restore that ended at 3600 s is exactly 8 days old.
  - name: PghaBackupUnverified
    interval: 1h
    input_series:
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="above", kind="backup"}', values: 1+0x220}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="above", kind="verify"}', values: 3599+0x220}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="never", kind="backup"}', values: 1+0x220}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="below", kind="backup"}', values: 1+0x220}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="below", kind="verify"}', values: 3600+0x220}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="new-cluster", kind="backup"}', values: _x2 1+0x220}
      - {series: 'pgha_backup_last_success_timestamp_seconds{job="pgha", scope="backups-removed", kind="backup"}', values: 1+0x100}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaBackupUnverified", alertstate="firing"})'
        eval_time: 194h
        exp_samples:
          - {labels: '{scope="above"}', value: 1}
          - {labels: '{scope="never"}', value: 1}

  # The rate changes after 26 hours.
  - name: PghaTransactionRateUnusual
    interval: 1m
    input_series:
      - {series: 'pg_stat_database_xact_commit{job="pgha-postgres", scope="more-than-double"}', values: 0+6000x1560 9372060+12060x130}
      - {series: 'pg_stat_database_xact_rollback{job="pgha-postgres", scope="more-than-double"}', values: 0+0x1700}
      - {series: 'pg_stat_database_xact_commit{job="pgha-postgres", scope="less-than-half"}', values: 0+6000x1560 9362940+2940x130}
      - {series: 'pg_stat_database_xact_rollback{job="pgha-postgres", scope="less-than-half"}', values: 0+0x1700}
      - {series: 'pg_stat_database_xact_commit{job="pgha-postgres", scope="almost-double"}', values: 0+6000x1560 9371940+11940x130}
      - {series: 'pg_stat_database_xact_rollback{job="pgha-postgres", scope="almost-double"}', values: 0+0x1700}
      - {series: 'pg_stat_database_xact_commit{job="pgha-postgres", scope="over-half"}', values: 0+6000x1560 9363060+3060x130}
      - {series: 'pg_stat_database_xact_rollback{job="pgha-postgres", scope="over-half"}', values: 0+0x1700}
      - {series: 'pg_stat_database_xact_commit{job="pgha-postgres", scope="quiet-cluster"}', values: 0+300x1560 470940+2940x130}
      - {series: 'pg_stat_database_xact_rollback{job="pgha-postgres", scope="quiet-cluster"}', values: 0+0x1700}
      - {series: 'pg_stat_database_xact_commit{job="pgha-postgres", scope="new-cluster"}', values: _x1200 0+6000x360 2220000+60000x130}
      - {series: 'pg_stat_database_xact_rollback{job="pgha-postgres", scope="new-cluster"}', values: 0+0x1700}
    promql_expr_test:
      - expr: 'count by (scope) (ALERTS{alertname="PghaTransactionRateUnusual", alertstate="firing"})'
        eval_time: 28h
        exp_samples:
          - {labels: '{scope="more-than-double"}', value: 1}
          - {labels: '{scope="less-than-half"}', value: 1}
