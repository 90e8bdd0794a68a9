{{- if .Values.clusterObjects }}
{{- $rights := .Files.Get "rights.yaml" | fromYaml }}
{{- /* The policies stay with the definition, because other operators may still serve it. */}}
{{- /* There are two policies, because the cost limit of one allows fewer than 30 authorization checks. */}}
{{- range $part := list "objects" "roles" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pgha-author-{{ $part }}
  labels: {{- include "operator.labels" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [pgha.github.io], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [pghaclusters, pghaclusters/scale]}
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
  annotations: {helm.sh/resource-policy: keep}
spec:
  policyName: pgha-author-{{ $part }}
  validationActions: [Deny]
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pgha-deletion
  labels: {{- include "operator.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [pgha.github.io], apiVersions: ["*"], operations: [UPDATE, DELETE], resources: [pghaclusters]}
  validations:
    # The garbage collector deletes a resource whose owner does not exist. Only an operator may write the status.
    - expression: >-
        request.operation != 'UPDATE' ||
        authorizer.requestResource.subresource('status').check('patch').allowed() ||
        dyn(object.metadata).?ownerReferences == dyn(oldObject.metadata).?ownerReferences &&
        dyn(object.metadata).?finalizers == dyn(oldObject.metadata).?finalizers ||
        authorizer.requestResource.check('delete').allowed()
      reason: Forbidden
      message: to change ownerReferences or finalizers, you need the right to delete the resource
    # The operator deletes the objects itself, and the option would be gone before it sees it.
    - expression: >-
        request.operation != 'DELETE' || oldObject.spec.?deletionPolicy.orValue('') == 'Orphan' ||
        dyn(request).?options.?propagationPolicy.orValue('') != 'Orphan' && dyn(request).?options.?orphanDependents.orValue(false) != true
      message: --cascade=orphan would not keep the cluster running; set spec.deletionPolicy to Orphan first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pgha-deletion
  labels: {{- include "operator.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  policyName: pgha-deletion
  validationActions: [Deny]
---
# A limited operator needs its Role to remove the finalizers in a namespace that is being deleted. Kubernetes repeats
# the refused deletion. The policy is evaluated once for each resource in the namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pgha-operator-role
  labels: {{- include "operator.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  failurePolicy: Ignore # the definition of the resources may be gone
  paramKind: {apiVersion: pgha.github.io/v1alpha1, kind: PghaCluster}
  matchConstraints:
    objectSelector: {matchLabels: {app.kubernetes.io/name: pgha-operator}}
    resourceRules:
      - {apiGroups: [rbac.authorization.k8s.io], apiVersions: ["*"], operations: [DELETE], resources: [roles, rolebindings]}
  validations:
    - expression: >-
        namespaceObject.status.phase != 'Terminating' ||
        !('pgha.github.io/objects' in dyn(params.metadata).?finalizers.orValue([]))
      message: pgha-operator needs this object until it has removed the namespace's PghaClusters
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pgha-operator-role
  labels: {{- include "operator.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  policyName: pgha-operator-role
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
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
{{- end }}
