apiVersion: postgres-operator.crunchydata.com/v1beta1
kind: PostgresCluster
metadata: {name: shop-standby}
spec:
  postgresVersion: 16
  standby: {enabled: true, repoName: repo1}
  instances:
    - name: main
      replicas: 2
      dataVolumeClaimSpec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Gi}}}
    - name: reports
      resources: {limits: {memory: 4Gi}}
      dataVolumeClaimSpec: *claim
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [reports]}]}]
  backups:
    pgbackrest:
      configuration: [{secret: {name: storage-keys}}]
      global: {repo1-azure-account: example, repo1-azure-key: not-for-the-output}
      repos: [{name: repo1, azure: {container: backups}}]
---
apiVersion: v1
kind: Secret
metadata: {name: storage-keys}
stringData: {azure.conf: not-for-the-output}
