{{- $name := include "pgha.name" . }}{{ $v := .Values }}
{{- if $v.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "pgha.account" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "pgha.objectLabels" (list $ "member") | nindent 4 }}
{{- with $v.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}
{{- if $v.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "pgha.metadata" (list $ "member" "") | nindent 2 }}
rules:
  # The leader maintains the role labels and deletes outdated pods during a rolling update.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{- range include "pgha.memberNames" . | fromJsonArray }}
      - {{ . }}
{{- end }}
    verbs: [get, patch, delete]
{{- if $v.proxy.enabled }}
  # The agents remove an unresponsive proxy from the Service by changing its label.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{- range until (int (max $v.proxy.replicas $v.proxy.maxReplicas)) }}
      - {{ $name }}-proxy-{{ . }}
{{- end }}
    verbs: [get, patch]
{{- end }}
{{- if $v.pooler.enabled }}
  # The same applies to the poolers, whose addresses the agents also need.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{- range until (int $v.pooler.replicas) }}
      - {{ $name }}-pooler-{{ . }}
{{- end }}
    verbs: [get, patch]
{{- end }}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: {{- range include "pgha.statefulSets" . | fromJsonArray }}
      - {{ . }}
{{- end }}
{{- if $v.proxy.enabled }}
      - {{ $name }}-proxy
{{- end }}
{{- if $v.pooler.enabled }}
      - {{ $name }}-pooler
{{- end }}
{{- if include "pgha.deploysEtcd" . }}
      - {{ $name }}-etcd
{{- end }}
    verbs: [get]
  # Each agent enlarges its own claims. The gateway refuses all other changes.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: {{- range include "pgha.memberNames" . | fromJsonArray }}
      - {{ $v.persistence.name }}-{{ . }}
{{- if $v.walPersistence.enabled }}
      - wal-{{ . }}
{{- end }}
{{- end }}
    verbs: [get, patch]
{{- if eq $v.store.type "kubernetes" }}{{ $scope := include "pgha.scope" . }}
  # The consensus store. The agents create the Lease with PUT, so its name limits that too.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $scope }}]
    verbs: [get, watch, create, update]
  # The agents do not lead while a Patroni holds its lock, and take over its settings.
  - apiGroups: [""]
    resources: [configmaps, endpoints]
    resourceNames: [{{ $scope }}, {{ $scope }}-leader, {{ $scope }}-config, {{ $scope }}-sync]
    verbs: [get]
{{- end }}
  # Problems are published as Events, which `kubectl describe pod` shows. The agents use the core API, because a
  # namespace administrator cannot grant permissions for events.k8s.io.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
{{- with compact (list (ternary (include "pgha.credentials" .) "" (not $v.credentials.existingSecret)) (include "pgha.generatedClusterSecret" .)) }}
  # For the init container. The gateway lets the agents only write rotated passwords.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson . }}
    verbs: [get, patch]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "pgha.metadata" (list $ "member" "") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "pgha.account" . }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
{{- if not $v.credentials.existingSecret }}
---
# Helm writes only the initial-* keys. On first start the members copy or generate the keys that are actually used.
apiVersion: v1
kind: Secret
metadata:
  {{- include "pgha.metadata" (list $ "member" "-credentials") | nindent 2 }}
  annotations:
    pgha/member-passwords: "true" # the gateway lets the agents write rotated passwords, but not read
    helm.sh/resource-policy: keep # the retained volumes need these passwords
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
data:
  initial-username: {{ $v.credentials.username | default "postgres" | b64enc }}
{{- range $key := list "superuser" "admin" "standby" "restapi" }}
{{- with get $v.credentials $key }}
  initial-{{ $key }}: {{ b64enc . }}
{{- end }}
{{- end }}
{{- end }}
{{- if include "pgha.generatedClusterSecret" . }}
---
# On first start the members generate the keys "secret" and "ca.crt".
apiVersion: v1
kind: Secret
metadata:
  {{- include "pgha.metadata" (list $ "member" "-cluster-secret") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep # clients have the certificate of this CA
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
{{- end }}
