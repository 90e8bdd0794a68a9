# Makes Grafana load pgha's dashboards. Install this file as /etc/grafana/provisioning/dashboards/pgha.yml.
apiVersion: 1
providers:
  - {name: pgha, folder: pgha, type: file, options: {path: /usr/share/pgha/grafana/dashboards}}
