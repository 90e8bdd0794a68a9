{{- with .Values.backupStorage.volume }}
{{- if and .enabled (not .existingClaim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "pgha.backupClaim" $ }}
  # The claim lacks the label app.kubernetes.io/instance, so that deleting a release's volumes spares its backups.
  labels: {app.kubernetes.io/name: {{ $.Chart.Name }}, app.kubernetes.io/component: backups}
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
