apiVersion: postgres-operator.crunchydata.com/v1beta1
kind: PostgresCluster
metadata: {name: shop-copy}
spec:
  postgresVersion: 16
  dataSource:
    postgresCluster: {clusterName: shop-db, repoName: repo1, options: [--type=time, '--target="2026-05-04 12:00:00+00"']}
  instances:
    - dataVolumeClaimSpec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Gi}}}
  backups:
    pgbackrest:
      repos:
        - name: repo1
          volume: {volumeClaimSpec: {storageClassName: shared, accessModes: [ReadWriteOnce], resources: {requests: {storage: 50Gi}}}}
        - {name: repo2, gcs: {bucket: example-backups}}
