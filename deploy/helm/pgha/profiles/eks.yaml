# Amazon EKS: helm install pg deploy/helm/pgha -f deploy/helm/pgha/profiles/eks.yaml
#
# Requires the aws-ebs-csi-driver add-on and this StorageClass, which EKS does not create:
#   {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: gp3}, provisioner: ebs.csi.aws.com,
#    parameters: {type: gp3, encrypted: "true"}, volumeBindingMode: WaitForFirstConsumer, allowVolumeExpansion: true}
antiAffinity: required
resources:
  requests: {cpu: "2"}
  limits: {memory: 8Gi}
parameters: {shared_buffers: 2GB, effective_cache_size: 6GB, random_page_cost: 1.1}
persistence: {size: 100Gi, storageClass: gp3}
walPersistence: {enabled: true, size: 20Gi, storageClass: gp3}
etcd:
  persistence: {storageClass: gp3}
# AWS permissions for a custom archive_command:
# serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/database"}}
