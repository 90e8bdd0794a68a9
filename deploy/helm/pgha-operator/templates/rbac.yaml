{{- $rights := .Files.Get "rights.yaml" | fromYaml -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pgha-operator
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "operator.labels" . | nindent 4 }}
{{- $kind := ternary "ClusterRole" "Role" (empty .Values.namespaces) }}
{{- range $namespace := .Values.namespaces | default (list "") | uniq }}{{ with $ }}
---
# Without the verbs escalate and bind, the operator cannot grant more than this.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {{- include "operator.roleMetadata" (list . $namespace) | nindent 2 }}
rules:
  - {apiGroups: [pgha.github.io], resources: [pghaclusters], verbs: [get, list, watch, patch]}
  - {apiGroups: [pgha.github.io], resources: [pghaclusters/status], verbs: [patch]}
  - {apiGroups: [""], resources: [namespaces], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [list]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
{{- range $rights.objects }}
  - {apiGroups: [{{ include "operator.group" .apiVersion | quote }}], resources: [{{ .resource }}], verbs: [get, list, watch, create, patch, delete]}
{{- end }}
{{- range concat $rights.granted $rights.deleted }}
  - {apiGroups: [{{ quote .group }}], resources: [{{ .resource }}], verbs: {{ toJson .verbs }}}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {{- include "operator.roleMetadata" (list . $namespace) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: pgha-operator}
subjects: [{kind: ServiceAccount, name: pgha-operator, namespace: {{ quote .Release.Namespace }}}]
{{- end }}{{ end }}
