# Adds postgres_exporter, Prometheus with pgha's alerts, and Grafana with its dashboards to compose.yml.
#
#     export MONITOR_PASSWORD=$(openssl rand -hex 16) GRAFANA_PASSWORD && read -rs GRAFANA_PASSWORD
#     docker compose -f deploy/compose/compose.yml -f deploy/compose/monitoring.yml up --build --detach
#
# Prometheus is at http://127.0.0.1:9090, and Grafana at http://127.0.0.1:3000 with the user admin. This is a separate
# file because podman-compose 1.0 ignores profiles, and would always start these services.

x-member: &member
  environment:
    POSTGRES_MONITOR_PASSWORD: ${MONITOR_PASSWORD:?set MONITOR_PASSWORD}

x-exporter: &exporter
  image: pgha
  restart: unless-stopped
  entrypoint: [postgres-exporter]
  command: []
  environment: &environment
    POSTGRES_MONITOR_PASSWORD: ${MONITOR_PASSWORD:?set MONITOR_PASSWORD}
    MONITOR_DATABASES: ${POSTGRES_DB:-app}

services:
  a: *member
  b: *member
  c: *member

  a-exporter: {<<: *exporter, environment: {<<: *environment, PGHOST: a}}
  b-exporter: {<<: *exporter, environment: {<<: *environment, PGHOST: b}}
  c-exporter: {<<: *exporter, environment: {<<: *environment, PGHOST: c}}

  prometheus:
    image: docker.io/prom/prometheus:v2.42.0
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: docker.io/grafana/grafana:11.6.0
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:?set GRAFANA_PASSWORD}
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/pgha.yml:ro
      - ../grafana/provider.yml:/etc/grafana/provisioning/dashboards/pgha.yml:ro
      - ../grafana/dashboards:/usr/share/pgha/grafana/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]

volumes:
  prometheus:
