{{/* The names are fixed, so that two operators cannot be installed for the same namespace. */}}
{{- define "operator.labels" -}}
app.kubernetes.io/name: pgha-operator
app.kubernetes.io/instance: {{ quote .Release.Name }}
app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The metadata of the operator's role and its binding: (list $ NAMESPACE). The namespace is empty for all. */}}
{{- define "operator.roleMetadata" -}}
name: pgha-operator
{{- with last . }}
namespace: {{ quote . }}
{{- end }}
labels: {{- include "operator.labels" (first .) | nindent 2 }}
{{- end }}

{{/* The API group of an apiVersion. */}}
{{- define "operator.group" -}}
{{ if contains "/" . }}{{ splitList "/" . | first }}{{ end }}
{{- end }}

{{/* A validation that requires a right of the resource's author: (list GROUP RESOURCE VERB EXCEPTION) */}}
{{- define "operator.require" -}}
{{- $check := printf "authorizer.group('%s').resource('%s').namespace(request.namespace).check('%s').allowed()" (index . 0) (index . 1) (index . 2) -}}
- expression: {{ list (last .) $check | compact | join " || " | quote }}
  reason: Forbidden
  message: to set this spec, you need the right to {{ index . 2 }} {{ index . 1 }} in the namespace
{{- end }}
