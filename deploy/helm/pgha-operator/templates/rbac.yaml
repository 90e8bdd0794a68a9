{{- $rights := .Files.Get "rights.yaml" | fromYaml -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pgha-operator
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "operator.labels" . | nindent 4 }}
---
# Without the verbs escalate and bind, the operator cannot grant more than this.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pgha-operator
  labels: {{- include "operator.labels" . | nindent 4 }}
rules:
  - {apiGroups: [pgha.github.io], resources: [pghaclusters], verbs: [get, list, watch, patch]}
  - {apiGroups: [pgha.github.io], resources: [pghaclusters/status], verbs: [patch]}
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], resourceNames: [pghaclusters.pgha.github.io], verbs: [get]}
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
kind: ClusterRoleBinding
metadata:
  name: pgha-operator
  labels: {{- include "operator.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pgha-operator}
subjects: [{kind: ServiceAccount, name: pgha-operator, namespace: {{ quote .Release.Namespace }}}]
---
# Part of the roles admin and edit. The role view gets no access, because a spec can contain passwords.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pgha-edit
  labels:
    {{- include "operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - {apiGroups: [pgha.github.io], resources: [pghaclusters], verbs: [get, list, watch, create, update, patch, delete]}
  - {apiGroups: [pgha.github.io], resources: [pghaclusters/scale], verbs: [get, update, patch]}
---
# Allows requests by annotation. The admission policies refuse a change of the spec with this role alone.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pgha-operate
  labels: {{- include "operator.labels" . | nindent 4 }}
rules:
  - {apiGroups: [pgha.github.io], resources: [pghaclusters], verbs: [get, list, watch, patch]}
  - {apiGroups: [""], resources: [events], verbs: [get, list, watch]}
