{{/* "true" if some pods run HAProxy. Otherwise empty. */}}
{{- define "pgha.usesHAProxy" -}}
{{ if or .Values.proxy.enabled .Values.pooler.enabled }}true{{ end }}
{{- end }}

{{/* The password with which the agents control the poolers, and the poolers look up other passwords. */}}
{{- define "pgha.poolerPassword" -}}
- name: PGHA_POOLERS_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ include "pgha.credentials" . | quote }}, key: pooler}}
{{- end }}

{{/* The container that issues the poolers' certificate. It keeps the cluster secret out of the container that
faces the clients. */}}
{{- define "pgha.poolerCertificate" -}}
{{- $hosts := $.Values.tls.hosts }}
{{- range list "" ".%s" ".%s.svc" ".%s.svc.cluster.local" }}
{{- $hosts = append $hosts (print (include "pgha.name" $) "-pooler" (replace "%s" $.Release.Namespace .)) }}
{{- end -}}
- name: certificate
  {{- include "pgha.container" (list $ (include "pgha.helperResources" (list $ $.Values.pooler.resources "10m") | fromJson) false) | nindent 2 }}
  command: [pgha-agent, tls, issue, --out=/etc/pgha-tls, {{ print "--hosts=" (join "," $hosts) | quote }}]
  env: {{- include "pgha.clusterSecretVariable" $ | nindent 4 }}
  volumeMounts: [{name: tls, mountPath: /etc/pgha-tls}]
{{- end }}

{{/* Returns a JSON list of errors, as pgha.checkSecrets does. */}}
{{- define "pgha.checkPooler" -}}
{{- $v := .Values }}{{ $p := $v.pooler }}{{ $errors := list }}
{{- if $p.enabled }}
{{- if and $v.tls.internal (not $p.tls.existingSecret) }}
{{- $errors = append $errors (list "pooler.tls.existingSecret" "" "is required with tls.internal, because the poolers must not have the members' key") }}
{{- end }}
{{- if $v.standby.enabled }}
{{- $errors = append $errors (list "pooler.enabled" true "conflicts with standby.enabled, because the poolers connect only to a primary; enable them after the promotion") }}
{{- end }}
{{- range $name, $value := $p.settings }}
{{- if eq $name "pool_mode" }}
{{- $errors = append $errors (list "pooler.settings.pool_mode" $value "use pooler.poolMode") }}
{{- else if has $name (list "listen_addr" "listen_port" "unix_socket_dir" "auth_file" "auth_user" "auth_query" "admin_users"
  "client_tls_cert_file" "client_tls_key_file" "server_tls_ca_file" "so_reuseport" "pidfile" "user") }}
{{- $errors = append $errors (list (print "pooler.settings." $name) $value "pgha sets it; remove it") }}
{{- else if regexMatch "[\r\n]" (toString $value | trim) }}
{{- $errors = append $errors (list (print "pooler.settings." $name) $value "must be one line") }}
{{- end }}
{{- end }}
{{- with $v.credentials.existingSecret }}
{{- $secret := lookup "v1" "Secret" $.Release.Namespace . }}
{{- if and $secret (not (dig "data" "pooler" "" $secret)) }}
{{- $errors = append $errors (list "credentials.existingSecret" . "pooler.enabled requires a password under the key pooler") }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
