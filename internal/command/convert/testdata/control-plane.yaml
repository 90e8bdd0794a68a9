replicas: 3
resources: {minCpu: 500m, minMemory: 1Gi, maxCpu: 1, maxMemory: 2Gi}
image: registry.example.com/patroni:1
postgres: {username: shop, password: not-for-the-output, database: orders}
multiZone: false
volumeset:
  capacity: 10
  autoscaling: {enabled: false, maxCapacity: 100, minFreePercentage: 10, scalingFactor: 1.2}
internal_access: {type: same-gvc, workloads: null}
etcd:
  replicas: 3
  resources: {cpu: 500m, memory: 512Mi}
  multiZone: false
  volumeset: {capacity: 10}
  internal_access: {type: same-gvc, workloads: null}
proxy: {enabled: true, image: "haproxy:2.9", resources: {cpu: 100m, memory: 128Mi}, minReplicas: 2, maxReplicas: 2}
backup:
  enabled: true
  mode: logical
  resources: {cpu: 100m, memory: 128Mi}
  logical: {image: registry.example.com/backup:1, schedule: "0 4 * * *"}
  walg: {intervalSeconds: 21600}
  provider: aws
  aws: {bucket: example-backups, region: eu-west-1, cloudAccountName: account, policyName: policy, prefix: shop/dumps}
  gcp: {bucket: example-backups, cloudAccountName: account, prefix: shop/dumps}
