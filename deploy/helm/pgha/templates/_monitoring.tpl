{{/* pgha.metadata with monitoring.labels: (list $ COMPONENT SUFFIX [MORE_LABELS]) */}}
{{- define "pgha.monitoringMetadata" -}}
{{- $metadata := include "pgha.metadata" . | fromYaml }}
{{- $_ := merge $metadata.labels (index . 0).Values.monitoring.labels (ternary (last .) dict (eq (len .) 4)) }}
{{- toYaml $metadata }}
{{- end }}

{{/* The password of the role pgha_monitor. The leader creates the role. */}}
{{- define "pgha.monitorPassword" -}}
- name: POSTGRES_MONITOR_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ include "pgha.credentials" . | quote }}, key: monitor}}
{{- end }}

{{/* The exporter has no volumes, because the socket directory would let it log in as the superuser. It has no probe,
because its failure must not make a member unready. */}}
{{- define "pgha.exporter" -}}
- name: exporter
  {{- include "pgha.container" (list . .Values.monitoring.resources false) | nindent 2 }}
  command: [postgres-exporter]
  env:
    {{- include "pgha.monitorPassword" . | nindent 4 }}
    - name: MONITOR_DATABASES
      value: {{ .Values.monitoring.databases | join "," | default .Values.database | quote }}
  ports:
    - {name: exporter, containerPort: 9187}
{{- end }}

{{/* Returns a JSON list of errors, as pgha.checkSecrets does. */}}
{{- define "pgha.checkMonitoring" -}}
{{- $v := .Values }}{{ $errors := list }}
{{- if $v.monitoring.enabled }}
{{- if and $v.networkPolicy.enabled (not $v.access.monitoring) }}
{{- $errors = append $errors (list "monitoring.enabled" true "the NetworkPolicies would block Prometheus; set access.monitoring, for example to [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]") }}
{{- end }}
{{- with $v.credentials.existingSecret }}
{{- $secret := lookup "v1" "Secret" $.Release.Namespace . }}
{{- if and $secret (not (dig "data" "monitor" "" $secret)) }}
{{- $errors = append $errors (list "credentials.existingSecret" . "monitoring.enabled requires a password under the key monitor") }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
