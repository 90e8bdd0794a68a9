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
    resourceNames: {{- range include "pgha.sets" . | fromJsonArray }}{{ include "pgha.podNames" (list .statefulSet .replicas) }}{{ end }}
    verbs: [get, patch, delete]
{{- if $v.proxy.enabled }}
  # The agents remove an unresponsive proxy from the Service by changing its label.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{- include "pgha.podNames" (list (print $name "-proxy") (max $v.proxy.replicas $v.proxy.maxReplicas)) }}
    verbs: [get, patch]
{{- end }}
{{- if $v.pooler.enabled }}
  # The same applies to the poolers, whose addresses the agents also need.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{- include "pgha.podNames" (list (print $name "-pooler") $v.pooler.replicas) }}
    verbs: [get, patch]
{{- end }}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: {{- range include "pgha.statefulSets" . | fromJsonArray }}
      - {{ . }}
{{- end }}
      - {{ $name }}-proxy
{{- if $v.pooler.enabled }}
      - {{ $name }}-pooler
{{- end }}
{{- if include "pgha.deploysEtcd" . }}
      - {{ $name }}-etcd
{{- end }}
    verbs: [get]
  # Each member enlarges its own claims, and records there which Secrets it has a copy of.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: {{- range include "pgha.memberNames" . | fromJsonArray }}
      - {{ $v.persistence.name }}-{{ . }}
{{- if $v.walPersistence.enabled }}
      - wal-{{ . }}
{{- end }}
{{- end }}
    verbs: [get, patch]
{{- $scope := include "pgha.scope" . }}
  # The Kubernetes API as the consensus store. The agents create the Lease with PUT, so its name limits that too. With
  # another store the gateway refuses these requests, but members that were created before a change still need them.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ quote $scope }}]
    verbs: [get, watch, create, update]
  # The agents do not lead while a Patroni holds its lock, and take over its settings.
  - apiGroups: [""]
    resources: [configmaps, endpoints]
    resourceNames: {{ list $scope (print $scope "-leader") (print $scope "-config") (print $scope "-sync") | toJson }}
    verbs: [get]
  # Problems and role changes are published as Events, which `kubectl describe pod` shows. The agents use the core API, because a
  # namespace administrator cannot grant permissions for events.k8s.io.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
{{- $plan := include "pgha.secretPlan" . | fromJson }}
{{- with concat (compact (list $plan.credentials $plan.clusterSecret)) (keys $plan.roles | sortAlpha) }}
  # The members create these Secrets with a server-side apply, so the names limit that too. The gateway lets the agents
  # only write rotated passwords, and use the Secrets of roles.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson . }}
    verbs: [get, create, patch]
{{- end }}
{{- with $plan.initialCredentials }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ . }}]
    verbs: [get]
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
# On first start the members copy these keys to the Secret that is actually used, and generate the others.
apiVersion: v1
kind: Secret
metadata: {{- include "pgha.metadata" (list $ "member" "-initial-credentials") | nindent 2 }}
data:
  username: {{ $v.credentials.username | default "postgres" | b64enc | quote }}
{{- range $key := list "superuser" "admin" "standby" "restapi" }}
{{- with get $v.credentials $key }}
  {{ $key }}: {{ b64enc . | quote }}
{{- end }}
{{- end }}
{{- end }}
