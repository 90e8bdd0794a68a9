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
        # The leader sets "yes" when the proxy responds, and any agent sets "no" when it stops responding. This
        # removes a failed node from the Service long before Kubernetes detects the failure.
        serves: {{ ternary "no" "yes" .Values.rbac.create | quote }}
      annotations: {{- include "pgha.annotations" (list $ (tpl (.Files.Get "haproxy.cfg") .)) | nindent 8 }}
    spec:
      {{- include "pgha.pod" (list $ "proxy") | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: haproxy
          {{- include "pgha.container" (list $ .Values.proxy.resources false) | nindent 10 }}
          command: [haproxy, -W, -db, -f, /etc/pgha/haproxy.cfg]
          env:
            {{- include "pgha.field" (list "POD_IP" "status.podIP") | nindent 12 }}
          ports:
            - {name: primary, containerPort: 5432}
            - {name: standbys, containerPort: 5433}
            - {name: metrics, containerPort: 7000}
          readinessProbe:
            httpGet: {path: /alive, port: metrics}
            periodSeconds: 5
          lifecycle:
            # Wait until the leader has removed this pod from the Service, then close its sessions one at a time.
            preStop: {exec: {command: [sh, -c, sleep 8; pgha-agent end-sessions /tmp/haproxy.sock]}}
          volumeMounts:
            {{- include "pgha.mounts" . | nindent 12 }}
        - name: addresses
          {{- include "pgha.container" (list $ (dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" (dict "memory" "64Mi")) false) | nindent 10 }}
          # The proxies face the clients, so they have no credentials. They read the addresses from the agents.
          command:
            - pgha-agent
            - addresses
            - https://{{ include "pgha.name" . }}-agents:8008
            - /tmp/haproxy.sock
            - {{ print "--scope=" (include "pgha.scope" .) | quote }}
            - --ca-file=/etc/pgha-ca/ca.crt
{{- if .Values.tls.internal }}
            - --member-name={{ include "pgha.name" . }}-members
{{- end }}
          volumeMounts:
            - {name: ca, mountPath: /etc/pgha-ca}
            {{- include "pgha.mounts" . | nindent 12 }}
      volumes:
        - name: ca
          secret:
            secretName: {{ include "pgha.internalTLS" . | default (include "pgha.clusterSecret" .) | quote }}
            items: [{key: ca.crt, path: ca.crt}]
        {{- include "pgha.volumes" . | nindent 8 }}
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
