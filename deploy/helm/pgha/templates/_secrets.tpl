{{/* The Secrets that the members create, as JSON for SecretPlan in package gateway. The chart must render no
object into which the pods write, because `kubectl replace` would empty it. */}}
{{- define "pgha.secretPlan" -}}
{{- $v := .Values }}{{ $roles := dict }}
{{- range $v.roles }}
{{- if and .password (ne (.state | default "") "absent") }}{{ $_ := set $roles (include "pgha.roleSecret" (list $ .name)) .name }}{{ end }}
{{- end }}
{{- $plan := dict "clusterSecret" (include "pgha.generatedClusterSecret" .) "roles" $roles
  "members" (include "pgha.memberNames" . | fromJsonArray) "claimTemplate" $v.persistence.name
  "labels" (omit (include "pgha.labels" (list $ "member") | fromYaml) "app.kubernetes.io/managed-by")
  "annotations" (dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Delete=false,Prune=false"
    "argocd.argoproj.io/compare-options" "IgnoreExtraneous") }}
{{- if not $v.credentials.existingSecret }}
{{- $plan = merge $plan (dict "credentials" (include "pgha.credentials" .) "initialCredentials" (include "pgha.initialCredentials" .)) }}
{{- end }}
{{- toJson $plan }}
{{- end }}

{{- define "pgha.initialCredentials" -}}
{{ include "pgha.name" . }}-initial-credentials
{{- end }}

{{/* The file with a member's copy of those Secrets. */}}
{{- define "pgha.secretCopy" -}}
{{ .Values.persistence.mountPath }}/pgha-secrets.json
{{- end }}

{{/* The mount of a member's data volume. */}}
{{- define "pgha.dataMount" -}}
{{- $mount := pick .Values.persistence "name" "mountPath" }}
{{- with .Values.persistence.subPath }}{{ $_ := set $mount "subPath" . }}{{ end }}
{{- toJson $mount }}
{{- end }}
