{{- if include "pgha.deploysEtcd" . }}
{{- $name := printf "%s-etcd" (include "pgha.name" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "pgha.metadata" (list $ "etcd" "-etcd") | nindent 2 }}
spec:
  replicas: {{ include "pgha.replicas" (list $ .Values.etcd.replicas) }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  selector: {{ include "pgha.pods" (list $ "etcd") }}
  template:
    metadata:
      labels: {{- include "pgha.labels" (list $ "etcd") | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      {{- include "pgha.pod" (list $ "etcd") | nindent 6 }}
      automountServiceAccountToken: false
      # During a scale-down, a member that is still needed for quorum delays its shutdown until the others have been
      # removed. The new member list can take a minute to reach the pods.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      containers:
        - name: etcd
          {{- include "pgha.container" (list $ .Values.etcd.resources false) | nindent 10 }}
          command: [pgha-agent, etcd, /etc/pgha/etcd.yml]
          env:
            {{- include "pgha.field" (list "PGHA_NAME" "metadata.name") | nindent 12 }}
            - {name: PGHA_EMBEDDED_ETCD_ADVERTISE_CLIENT, value: $(PGHA_NAME).{{ $name }}:2379}
            - {name: PGHA_EMBEDDED_ETCD_ADVERTISE_PEER, value: $(PGHA_NAME).{{ $name }}:2380}
            {{- include "pgha.clusterSecretVariable" . | nindent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          readinessProbe:
            # The kubelet has no client certificate, so it cannot request /health.
            exec: {command: [pgha-agent, etcd-ready, /etc/pgha/etcd.yml]}
            # A replaced pod has a new IP address, and cluster DNS typically caches the old one for 30 seconds. This
            # delay and the preStop hook keep the next pod running until then. minReadySeconds would not apply to
            # drains, and Kubernetes waits up to twice that long.
            initialDelaySeconds: 25
            timeoutSeconds: 5
            periodSeconds: 5
          lifecycle:
            # A drain can evict this pod together with the primary. Let the handover finish on a complete etcd cluster.
            preStop: {exec: {command: [sleep, "10"]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/pgha}
            {{- include "pgha.mounts" . | nindent 12 }}
{{- if .Values.tls.internal }}
            - {name: tls, mountPath: /etc/pgha-tls}
{{- end }}
      volumes:
{{- with include "pgha.internalTLS" . }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
{{- end }}
        {{- include "pgha.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    {{- include "pgha.claim" (list $ .Values.etcd.persistence "data" "etcd") | nindent 4 }}
{{- end }}
