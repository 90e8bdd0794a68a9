{{/* The number of the stored formats that this chart and its image write. It equals storedformat.Current. */}}
{{- define "pgha.format" }}2{{ end }}

{{/* The installed value of pgha.store, or nothing. Chart 0.1.0-rc.2 recorded only the type, and pgha.checkUpgrade refuses
its release without the value scope. */}}
{{- define "pgha.installedStore" -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "pgha.name" .) | dig "data" dict }}
{{- if contains "/" (.store | default "/") }}{{ get . "store" }}
{{- else if $.Values.scope }}{{ .store }}/{{ (get . "pgha.yml" | fromYaml).scope }}
{{- end }}
{{- end }}
{{- end }}

{{/* Returns the errors that forbid an upgrade of the installed release, as JSON. */}}
{{- define "pgha.checkUpgrade" -}}
{{- $v := .Values }}{{ $name := include "pgha.name" . }}{{ $errors := list }}
{{- $format := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "pgha/format" "0" | atoi }}
{{- if gt $format (include "pgha.format" . | atoi) }}
{{- fail (printf "StatefulSet %s has format %d, but this chart reads formats 1 to %s; nothing was changed; use a newer chart or operator" $name $format (include "pgha.format" .)) }}
{{- end }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" dict }}
{{- if not (contains "/" ($installed.store | default "/")) }}
{{- $origin := "the release is from chart 0.1.0-rc.2" }}
{{- if not $v.scope }}
{{- $errors = append $errors (list "scope" "" (printf "%s, which had another default; set it to %s, or the cluster would lose its history and backups" $origin (get $installed "pgha.yml" | fromYaml).scope)) }}
{{- end }}
{{- /* That chart gave these settings only to a new cluster, so its values do not show what the cluster has now. */}}
{{- $tune := dig "pgha" "tune" nil $v.settings }}{{ $parameters := $v.parameters | default dict }}
{{- $settings := list (list "synchronousMode" $v.synchronousMode "synchronous_mode" "off") (list "strict" $v.strict "synchronous_mode_strict" "false") (list "settings.pgha.tune" $tune "pgha.tune" "false") }}
{{- if ne (toString $tune) "false" }}
{{- $settings = concat $settings (list (list "parameters.max_connections" $parameters.max_connections "max_connections" "100") (list "parameters.wal_level" $parameters.wal_level "wal_level" "replica")) }}
{{- end }}
{{- range $settings }}
{{- if has (index . 1 | toJson) (list "null" `""`) }}
{{- $errors = append $errors (list (first .) (index . 1) (printf "%s, and the default would now replace the cluster's setting; copy %s from `pghactl show-config`, or use %s if it is missing there" $origin (index . 2) (last .))) }}
{{- end }}
{{- end }}
{{- $probed := false }}
{{- range include "pgha.memberNames" . | fromJsonArray }}
{{- range lookup "v1" "Pod" $.Release.Namespace . | dig "spec" "containers" list }}{{ if and (eq .name "postgres") .livenessProbe }}{{ $probed = true }}{{ end }}{{ end }}
{{- end }}
{{- if $probed }}
{{- $errors = append $errors (list "livenessProbe.enabled" true (print $origin ", whose probe cannot read the new configuration and would stop all members; first turn it off with that chart, and wait for the new pods")) }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
