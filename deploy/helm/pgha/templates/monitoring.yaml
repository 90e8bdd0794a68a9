{{- $m := .Values.monitoring }}{{ $scope := include "pgha.scope" . }}
{{- if $m.enabled }}
{{- if $m.podMonitor }}
{{- /* The jobs and target labels are those that the alerts and dashboards select. */}}
{{- $jobs := dict "member" (dict "agent" "pgha" "exporter" "pgha-postgres") }}
{{- if .Values.proxy.enabled }}{{ $_ := set $jobs "proxy" (dict "metrics" "pgha-haproxy") }}{{ end }}
{{- if .Values.pooler.enabled }}{{ $_ := set $jobs "pooler" (dict "pooler-metrics" "pgha-pgbouncer") }}{{ end }}
{{- range $component, $ports := $jobs }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "pgha.monitoringMetadata" (list $ $component (ternary "" (print "-" $component) (eq $component "member"))) | nindent 2 }}
spec:
  selector: {{ include "pgha.pods" (list $ $component) }}
  podMetricsEndpoints:
{{- range $port, $job := $ports }}
    - port: {{ $port }}
      interval: {{ $m.interval }}
      honorLabels: {{ eq $job "pgha" }}
{{- if and (eq $job "pgha") $m.agentEndpoint }}
      {{- toYaml $m.agentEndpoint | nindent 6 }}
{{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: scope, replacement: {{ replace "$" "$$" $scope | quote }}}
        - {action: replace, targetLabel: name, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
{{- end }}
{{- if $m.rules }}
{{- /* Each release has a copy of the rules, which must not fire for the other releases. */}}
{{- $rules := .Files.Get "monitoring/alerts.yml" | fromYaml }}
{{- $release := printf "namespace=%q, scope=%q, job=\"pgha" .Release.Namespace $scope }}
{{- range $rules.groups }}{{ range .rules }}{{ $_ := set . "expr" (replace "job=\"pgha" $release .expr) }}{{ end }}{{ end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "pgha.monitoringMetadata" (list $ "member" "") | nindent 2 }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- if $m.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pgha.monitoringMetadata" (list $ "member" "-dashboards" (dict "grafana_dashboard" "1")) | nindent 2 }}
data: {{- (.Files.Glob "monitoring/*.json").AsConfig | nindent 2 }}
{{- end }}
{{- end }}
