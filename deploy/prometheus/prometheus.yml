# A Prometheus configuration for the cluster "main" with the members a, b and c. Copy rule_files and scrape_configs
# into your own configuration, and change the addresses.
#
# The alerts and dashboards depend on the job names, and on the target labels "scope" (the cluster) and "name" (the
# member). They identify a target even when it is down. Further clusters are further targets of the same jobs.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: pgha
    honor_labels: true # some of the agent's metrics already have scope and name
    static_configs:
      - {targets: ["a:8008"], labels: {scope: main, name: a}}
      - {targets: ["b:8008"], labels: {scope: main, name: b}}
      - {targets: ["c:8008"], labels: {scope: main, name: c}}
  - job_name: pgha-postgres
    static_configs:
      - {targets: ["a:9187"], labels: {scope: main, name: a}}
      - {targets: ["b:9187"], labels: {scope: main, name: b}}
      - {targets: ["c:9187"], labels: {scope: main, name: c}}
  - job_name: pgha-haproxy
    static_configs:
      - {targets: ["haproxy:7000"], labels: {scope: main}}
  # If you run PgBouncer:
  #- job_name: pgha-pgbouncer
  #  static_configs:
  #    - {targets: ["pgbouncer:9127"], labels: {scope: main}}
