# The Prometheus of monitoring.yml. ../prometheus/prometheus.yml explains the job names and labels.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: pgha
    honor_labels: true
    static_configs:
      - {targets: ["a:8008"], labels: {scope: main, name: a}}
      - {targets: ["b:8008"], labels: {scope: main, name: b}}
      - {targets: ["c:8008"], labels: {scope: main, name: c}}
  - job_name: pgha-postgres
    static_configs:
      - {targets: ["a-exporter:9187"], labels: {scope: main, name: a}}
      - {targets: ["b-exporter:9187"], labels: {scope: main, name: b}}
      - {targets: ["c-exporter:9187"], labels: {scope: main, name: c}}
  - job_name: pgha-haproxy
    static_configs:
      - {targets: ["haproxy:7000"], labels: {scope: main}}
