{{- $v := .Values }}
{{- if gt (int $v.members.min) (int $v.members.max) }}
{{- fail (printf "members.min=%v: must not exceed members.max=%v" $v.members.min $v.members.max) }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pgha-operator
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "operator.labels" . | nindent 4 }}
spec:
  # No cluster depends on the operator for its availability, so one pod is enough, and there is no leader election.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: pgha-operator}
  template:
    metadata:
      labels: {{- include "operator.labels" . | nindent 8 }}
    spec:
      serviceAccountName: pgha-operator
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      imagePullSecrets: [{{ range $v.image.pullSecrets }}{name: {{ quote . }}}, {{ end }}]
      nodeSelector: {{ toJson $v.nodeSelector }}
      tolerations: {{ toJson $v.tolerations }}
      containers:
        - name: operator
          image: {{ printf "%s:%s" $v.image.repository ($v.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: IfNotPresent
          command: [pgha-operator]
          args:
            - {{ print "--image-repository=" $v.clusterImage.repository | quote }}
            - {{ print "--image-tag=" ($v.clusterImage.tag | default .Chart.AppVersion) | quote }}
            - --min-members={{ int $v.members.min }}
            - --max-members={{ int $v.members.max }}
{{- with $v.namespaces }}
            - --namespaces={{ join "," . }}
{{- end }}
          ports:
            - {name: metrics, containerPort: 8080}
            - {name: health, containerPort: 8081}
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 5
          resources: {{ toJson $v.resources }}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
