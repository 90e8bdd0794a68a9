{{- $rights := .Files.Get "rights.yaml" | fromYaml }}
{{- /* There are two policies, because the cost limit of one allows fewer than 30 authorization checks. */}}
{{- range $part := list "objects" "roles" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pgha-author-{{ $part }}
  labels: {{- include "operator.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [pgha.github.io], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [pghaclusters]}
  matchConditions:
    - {name: changes-spec, expression: "oldObject == null || object.spec != oldObject.spec"}
  validations:
{{- if eq $part "objects" }}
{{- range $rights.objects }}{{ if not (hasPrefix "Role" .kind) }}{{ $unless := "" }}
{{- with .monitoring }}
{{- $unless = printf "object.spec.?monitoring.?enabled.orValue(false) != true || object.spec.monitoring.?%s.orValue(true) == false" . }}
{{- end }}
    {{- include "operator.require" (list (include "operator.group" .apiVersion) .resource "create" $unless) | nindent 4 }}
{{- end }}{{ end }}
{{- range $rights.deleted }}
    {{- include "operator.require" (list .group .resource "delete" "object.spec.?deletionPolicy.orValue('') != 'Delete'") | nindent 4 }}
{{- end }}
{{- else }}
{{- range $rule := $rights.granted }}{{ range .verbs }}
    {{- include "operator.require" (list $rule.group $rule.resource . "") | nindent 4 }}
{{- end }}{{ end }}
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pgha-author-{{ $part }}
  labels: {{- include "operator.labels" $ | nindent 4 }}
spec:
  policyName: pgha-author-{{ $part }}
  validationActions: [Deny]
{{- end }}
