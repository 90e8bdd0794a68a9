# minikube, kind or another single node with two cores:
#   helm install pg deploy/helm/pgha -f deploy/helm/pgha/profiles/laptop.yaml
#
# The same eight pods as the defaults, with smaller requests and volumes. Not for production.
resources:
  requests: {cpu: 100m}
  limits: {memory: 512Mi}
persistence: {size: 2Gi}
etcd:
  resources: {requests: {cpu: 50m}, limits: {memory: 192Mi}}
  persistence: {size: 1Gi}
proxy:
  resources: {requests: {cpu: 50m}, limits: {memory: 128Mi}}
# Backups to a volume. On a single node, all members can share an ordinary one. Uncomment:
# backupStorage: {volume: {enabled: true, size: 5Gi, accessModes: [ReadWriteOnce]}}
# backup: /backups/pgbackrest
