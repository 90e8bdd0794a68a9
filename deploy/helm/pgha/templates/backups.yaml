{{- with .Values.backupStorage.volume }}
{{- if and .enabled (not .existingClaim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "pgha.backupClaim" $ }}
  namespace: {{ quote $.Release.Namespace }}
  # The claim lacks the labels of the release and the cluster, so that deleting their volumes spares the backups.
  labels:
    {{- omit (include "pgha.objectLabels" (list $ "backups") | fromYaml) "app.kubernetes.io/instance" "pgha/cluster" | toYaml | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  accessModes: {{ toJson .accessModes }}
{{- with .storageClass }}
  storageClassName: {{ quote . }}
{{- end }}
  resources: {requests: {storage: {{ .size }}}}
{{- end }}
{{- end }}
