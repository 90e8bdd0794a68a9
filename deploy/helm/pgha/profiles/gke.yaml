# Google GKE: helm install pg deploy/helm/pgha -f deploy/helm/pgha/profiles/gke.yaml
#
# premium-rwo (SSD) exists in every GKE cluster.
antiAffinity: required
resources:
  requests: {cpu: "2"}
  limits: {memory: 8Gi}
parameters: {shared_buffers: 2GB, effective_cache_size: 6GB, random_page_cost: 1.1}
persistence: {size: 100Gi, storageClass: premium-rwo}
walPersistence: {enabled: true, size: 20Gi, storageClass: premium-rwo}
etcd:
  persistence: {storageClass: premium-rwo}
# Google Cloud permissions for a custom archive_command:
# serviceAccount: {annotations: {iam.gke.io/gcp-service-account: database@PROJECT.iam.gserviceaccount.com}}
