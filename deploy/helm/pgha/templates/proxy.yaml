{{- if .Values.proxy.enabled }}
apiVersion: apps/v1
kind: StatefulSet # stable pod names can be listed in the Role
metadata: {{- include "pgha.metadata" (list $ "proxy" "-proxy") | nindent 2 }}
spec:
{{- if not (include "pgha.scalesProxy" .) }}
  replicas: {{ include "pgha.replicas" (list $ .Values.proxy.replicas) }}
{{- end }}
  serviceName: {{ include "pgha.name" . }}
  podManagementPolicy: Parallel
  minReadySeconds: 5 # time for a new proxy to join the Service before the next one is replaced
  selector: {{ include "pgha.pods" (list $ "proxy") }}
  template:
    metadata:
      labels:
        {{- include "pgha.labels" (list $ "proxy") | nindent 8 }}
        # The leader sets "yes" when the proxy responds, and "no" when it stops responding. This
        # removes a failed node from the Service long before Kubernetes detects the failure.
        serves: {{ ternary "no" "yes" .Values.rbac.create | quote }}
      annotations: {{- include "pgha.annotations" (list $ (include "pgha.haproxyFiles" .)) | nindent 8 }}
    spec:
      {{- include "pgha.pod" (list $ "proxy") | nindent 6 }}
      automountServiceAccountToken: false
      containers:
{{- /* Wait until the leader has removed this pod from the Service, then close its sessions one at a time. */}}
{{- $stop := "lifecycle: {preStop: {exec: {command: [sh, -c, sleep 8; pgha-agent end-sessions /tmp/haproxy.sock]}}}" }}
{{- /* The last proxy leaves the Service only when it has stopped, and its address must outlast that. */}}
        {{- include "pgha.haproxyContainers" (list $ .Values.proxy.resources $stop (include "pgha.outlive" (list 7000 3)) 0) | nindent 8 }}
      volumes: {{- include "pgha.haproxyVolumes" . | nindent 8 }}
{{- end }}
{{- if include "pgha.scalesProxy" . }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{- include "pgha.metadata" (list $ "proxy" "-proxy") | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ include "pgha.name" . }}-proxy}
  minReplicas: {{ .Values.proxy.replicas }}
  maxReplicas: {{ .Values.proxy.maxReplicas }}
  metrics:
    - type: Resource
      resource: {name: cpu, target: {type: Utilization, averageUtilization: {{ .Values.proxy.targetCPU }}}}
  behavior:
    # Removing a proxy closes its sessions, so it happens late and one at a time.
    scaleDown: {stabilizationWindowSeconds: 1800, policies: [{type: Pods, value: 1, periodSeconds: 300}]}
{{- end }}
