{{- $name := include "pgha.name" . }}{{ $secrets := list }}
{{- range .Values.roles }}{{ if .password }}
{{- $secret := include "pgha.roleSecret" (list $ .name) }}{{ $secrets = append $secrets $secret }}
---
# The leader writes the keys. The chart creates the Secret, because RBAC cannot limit the verb create to names.
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $secret }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "pgha.objectLabels" (list $ "member") | nindent 4 }}
  annotations:
    pgha/role: {{ quote .name }} # the gateway passes on requests only for Secrets with this annotation
    helm.sh/resource-policy: keep # applications use this password
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
{{- end }}{{ end }}
{{- if and $secrets .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "pgha.metadata" (list $ "member" "-role-secrets") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson $secrets }}
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "pgha.metadata" (list $ "member" "-role-secrets") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-role-secrets}
subjects:
  - {kind: ServiceAccount, name: {{ include "pgha.account" . }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
