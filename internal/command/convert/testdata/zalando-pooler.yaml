apiVersion: acid.zalan.do/v1
kind: postgresql
metadata: {name: blog-db}
spec:
  numberOfInstances: 3
  volume: {size: 5Gi, iops: 3000}
  resources: {requests: {cpu: 100m, memory: 1Gi}}
  users: {blog: [], readers: [nologin], postgres: []}
  databases: {blog: blog}
  postgresql: {version: "17", parameters: {work_mem: 8MB, pg_stat_statements.max: "2000"}}
  patroni:
    loop_wait: 10
    synchronous_mode: true
    synchronous_mode_strict: true
    initdb: {encoding: UTF8, data-checksums: "true"}
    pg_hba: [local all all trust, hostssl all +staff all pam, hostssl all all all md5]
  enableConnectionPooler: true
  connectionPooler: {numberOfInstances: 3, mode: session, maxDBConnections: 60}
  enableMasterPoolerLoadBalancer: true
  enableReplicaLoadBalancer: true
  allowedSourceRanges: [10.0.0.0/8]
  enableLogicalBackup: true
  logicalBackupSchedule: "0 3 * * *"
  sidecars: [{name: shipper, image: registry.example.com/shipper:1}]
  additionalVolumes: [{name: dictionaries, mountPath: /dictionaries, volumeSource: {configMap: {name: dictionaries}}}]
