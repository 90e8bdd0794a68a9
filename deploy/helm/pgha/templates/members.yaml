apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "pgha.metadata" (list $ "member" "") | nindent 2 }}
{{- if include "pgha.deploysEtcd" . }}
  annotations:
    # The primary's pod is replaced only when this StatefulSet is up to date and available.
    pgha/etcd-statefulset: {{ include "pgha.name" . }}-etcd
{{- end }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "pgha.name" . }}-members
  podManagementPolicy: Parallel
  # The leader's agent performs rolling updates: standbys first, then the primary, which hands over.
  updateStrategy: {type: OnDelete}
  selector: {{ include "pgha.pods" (list $ "member") }}
  template:
    metadata:
      labels: {{- include "pgha.labels" (list $ "member") | nindent 8 }}
{{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
{{- end }}
      annotations: {{- include "pgha.annotations" (list $ .Values.roleLabel) | nindent 8 }}
    spec:
      {{- include "pgha.pod" (list $ "member") | nindent 6 }}
      serviceAccountName: {{ include "pgha.account" . }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
{{- if not .Values.credentials.existingSecret }}
      initContainers:
        - name: credentials
          {{- include "pgha.container" (list $ .Values.resources false) | nindent 10 }}
          command: [pgha-agent, credentials, {{ include "pgha.credentials" . }}, username, superuser, admin, standby, restapi]
{{- end }}
      containers:
        - name: postgres
          {{- include "pgha.container" (list $ .Values.resources .Values.fence.network) | nindent 10 }}
          env:
            {{- include "pgha.field" (list "PATRONI_NAME" "metadata.name") | nindent 12 }}
            {{- include "pgha.field" (list "PGHA_ADDRESS" "status.podIP") | nindent 12 }}
            - {name: PATRONI_POSTGRESQL_DATA_DIR, value: {{ printf "%s/%s" .Values.persistence.mountPath .Values.persistence.dataDirectory | quote }}}
            - {name: PGHA_EMBEDDED_ETCD_ENABLED, value: "false"}
            - {name: PGHA_NETWORK_FENCE, value: {{ ternary "auto" "off" .Values.fence.network | quote }}}
            - {name: POSTGRES_DB, value: {{ .Values.database | quote }}}
            {{- include "pgha.secret" (list $ "POSTGRES_USER" "username") | nindent 12 }}
            {{- include "pgha.secret" (list $ "POSTGRES_PASSWORD" "superuser") | nindent 12 }}
            {{- include "pgha.secret" (list $ "ADMIN_PASSWORD" "admin") | nindent 12 }}
            {{- include "pgha.secret" (list $ "PATRONI_REPLICATION_PASSWORD" "standby") | nindent 12 }}
            {{- include "pgha.secret" (list $ "PATRONI_RESTAPI_PASSWORD" "restapi") | nindent 12 }}
{{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
{{- end }}
{{- with .Values.backupStorage.envSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: agent, containerPort: 8008}
          # Readiness depends neither on etcd nor on the role, so standbys are ready too.
          readinessProbe:
            httpGet: {path: /readiness, port: agent, scheme: {{ ternary "HTTPS" "HTTP" (ne (include "pgha.internalTLS" .) "") }}}
            periodSeconds: 5
{{- if .Values.livenessProbe.enabled }}
          livenessProbe:
            exec: {command: [pgha-agent, alive, /etc/pgha/pgha.yml]}
            failureThreshold: 6
{{- end }}
          volumeMounts:
            - name: {{ quote .Values.persistence.name }}
              mountPath: {{ quote .Values.persistence.mountPath }}
{{- with .Values.persistence.subPath }}
              subPath: {{ quote . }}
{{- end }}
{{- if .Values.walPersistence.enabled }}
            - {name: wal, mountPath: /var/lib/postgresql/wal}
{{- end }}
{{- if include "pgha.backupClaim" . }}
            - {name: backups, mountPath: {{ quote .Values.backupStorage.mountPath }}}
{{- end }}
{{- if .Values.backupStorage.filesSecret }}
            - {name: backup-files, mountPath: /etc/pgbackrest/conf.d}
{{- end }}
            - {name: shm, mountPath: /dev/shm}
            - {name: config, mountPath: /docker-entrypoint-initdb.d/admin.sh, subPath: admin.sh}
            {{- include "pgha.mounts" . | nindent 12 }}
      volumes:
{{- with include "pgha.backupClaim" . }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
{{- end }}
{{- with .Values.backupStorage.filesSecret }}
        - {name: backup-files, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
{{- end }}
        - {name: shm, emptyDir: {medium: Memory}}
        {{- include "pgha.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    {{- include "pgha.claim" (list $ .Values.persistence .Values.persistence.name "member") | nindent 4 }}
{{- if .Values.walPersistence.enabled }}
    {{- include "pgha.claim" (list $ .Values.walPersistence "wal" "member") | nindent 4 }}
{{- end }}
