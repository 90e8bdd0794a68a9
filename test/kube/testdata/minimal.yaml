# Disables every optional feature and uses existing Secrets and an external etcd.
replicas: 1
credentials: {existingSecret: mine}
etcd: {hosts: ["etcd-0.example.com:2379", "etcd-1.example.com:2379"], tlsSecret: etcd-client}
proxy: {enabled: false}
access: {from: namespace}
rbac: {create: false}
serviceAccount: {create: false}
affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: node-role.kubernetes.io/worker, operator: In, values: [worker]}]}]}}}
resources: {}
env: [{name: PATRONI_ETCD3_USERNAME, value: db}]
