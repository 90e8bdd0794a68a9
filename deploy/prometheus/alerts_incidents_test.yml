# Run with: promtool test rules alerts_incidents_test.yml
# Each incident begins after 19 minutes. exp_samples lists all alerts that have fired at any time.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a standby's host is dead
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="c"}', values: 1x18 0x40}
      - {series: 'up{job="pgha-postgres", name="c"}', values: 1x18 0x40}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="c"}', values: 0x19 1x39}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="member_missing", severity="warning", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="member_retains_wal", severity="warning", peer="c"}', values: _x19 1x40}
    promql_expr_test:
      - expr: &fired 'count by (alertname, name, code) (max_over_time(ALERTS{alertstate="firing"}[1h]))'
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="c"}', value: 1}

  - name: the primary's host is dead
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="c"}', values: 1x18 0x40}
      - {series: 'up{job="pgha-postgres", name="c"}', values: 1x18 0x40}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="c"}', values: 0x19 1x39}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="member_missing", severity="warning", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="member_retains_wal", severity="warning", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", name="a", phase="total", cause="leader_lost"}', values: 0x18 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="c"}', value: 1}

  - name: the primary's host reboots
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="c"}', values: 1x18 0x3 1x36}
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", name="a", phase="total", cause="leader_lost"}', values: 0x18 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="c"}', value: 1}

  - name: an agent is stopped, and only the name of its slot is known
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="db-3"}', values: 1x18 0x40}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="db_3"}', values: 0x19 1x39}
      - {series: 'pg_up{job="pgha-postgres", name="db-3"}', values: 1x18 0x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="db-3"}', value: 1}

  - name: a standby's disk is full
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_disk_size_bytes{job="pgha", name="c", volume="data"}', values: 1000x59}
      - {series: 'pgha_disk_free_bytes{job="pgha", name="c", volume="data"}', values: 900x18 0x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="disk_full", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="decision_blocked", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="postgres_restarted", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="postgres_start_failed", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="service_failing", severity="warning", service="pgha-etcd"}', values: _x19 1x40}
      - {series: 'pg_up{job="pgha-postgres", name="c"}', values: 1x18 0x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaDiskUsageCritical", name="c"}', value: 1}

  - name: the primary's disk is full
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_disk_size_bytes{job="pgha", name="a", volume="data"}', values: 1000x59}
      - {series: 'pgha_disk_free_bytes{job="pgha", name="a", volume="data"}', values: 900x18 0x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="disk_full", severity="critical"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaDiskUsageCritical", name="a"}', value: 1}

  - name: etcd has lost its majority
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_unreachable", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_unreachable", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="etcd_unreachable", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="failsafe_active", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="b"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="service_stopped", severity="warning", service="pgha-etcd"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="service_stopped", severity="warning", service="pgha-etcd"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaStoreUnreachable"}', value: 1}

  - name: a standby is cut off from the others
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="c"}', values: 0x19 1x39}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="etcd_unreachable", severity="warning"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaStoreUnreachable"}', value: 1}

  - name: two hosts are dead
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x18 0x40}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="b"}', values: 1x18 0x40}
      - {series: 'up{job="pgha-postgres", name="b"}', values: 1x18 0x40}
      - {series: 'up{job="pgha", name="c"}', values: 1x18 0x40}
      - {series: 'up{job="pgha-postgres", name="c"}', values: 1x18 0x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_unreachable", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="decision_blocked", severity="warning"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaNoPrimary"}', value: 1}

  - name: one etcd is stopped
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="service_stopped", severity="warning", service="pgha-etcd"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaProblem", code="service_stopped"}', value: 1}

  - name: a proxy keeps failing
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_problem{job="pgha", name="c", code="service_failing", severity="warning", service="pgha-proxy"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="service_stopped", severity="warning", service="pgha-proxy", peer="c"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaProblem", code="service_failing"}', value: 1}

  - name: a dead host hides no fault of another
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="c"}', values: 1x18 0x40}
      - {series: 'up{job="pgha-postgres", name="c"}', values: 1x18 0x40}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="c"}', values: 0x19 1x39}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="member_missing", severity="warning", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="member_retains_wal", severity="warning", peer="c"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="witness"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="etcd_endpoint_unhealthy", severity="warning", service="pgha-etcd", peer="witness"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="b", code="not_streaming", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="a", code="commits_blocked", severity="critical"}', values: _x19 1x40}
      - {series: 'up{job="pgha-postgres", name="b"}', values: 1x18 0x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="c"}', value: 1}
          - {labels: '{alertname="PghaProblem", code="etcd_endpoint_unhealthy"}', value: 1}
          - {labels: '{alertname="PghaProblem", code="not_streaming"}', value: 1}
          - {labels: '{alertname="PghaCriticalProblem", code="commits_blocked"}', value: 1}
          - {labels: '{alertname="PghaExporterDown", name="b"}', value: 1}

  - name: a dead host hides no later failover
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="c"}', values: 0x59}
      - {series: 'pgha_role_change_duration_seconds_count{job="pgha", name="a", phase="total", cause="leader_lost"}', values: 0x18 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="c"}', value: 1}
          - {labels: '{alertname="PghaFailover", name="a"}', value: 1}

  - name: a failed scrape hides no missing member
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'up{job="pgha", name="b"}', values: 1x18 0x40}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="b"}', values: 0x59}
      - {series: 'pgha_member_missing{job="pgha", name="a", member="c"}', values: 0x19 1x39}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaMemberDown", name="c"}', value: 1}
          - {labels: '{alertname="PghaMemberDown", name="b"}', value: 1}

  - name: a volume without inodes hides no stopped proxy
    interval: 1m
    input_series:
      - {series: 'up{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_primary{job="pgha", name="a"}', values: 1x59}
      - {series: 'patroni_postgres_running{job="pgha", name="a"}', values: 1x59}
      - {series: 'pgha_problem{job="pgha", name="c", code="disk_full", severity="warning"}', values: _x19 1x40}
      - {series: 'pgha_problem{job="pgha", name="c", code="service_stopped", severity="warning", service="pgha-proxy"}', values: _x19 1x40}
    promql_expr_test:
      - expr: *fired
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="PghaProblem", code="disk_full"}', value: 1}
          - {labels: '{alertname="PghaProblem", code="service_stopped"}', value: 1}
