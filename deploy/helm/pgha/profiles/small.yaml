# The smallest cluster that survives the loss of a node: three pods, without etcd and HAProxy.
#   helm install pg deploy/helm/pgha -f deploy/helm/pgha/profiles/small.yaml --set antiAffinity=required
#
# A failover needs the Kubernetes API, which holds the leader lease and routes the Service to the primary.
# This file can be combined with the other profiles.
store: {type: kubernetes}
proxy: {enabled: false}
