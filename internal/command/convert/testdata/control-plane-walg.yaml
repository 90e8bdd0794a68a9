multiZone: true
volumeset: {capacity: 20, autoscaling: {enabled: true, maxCapacity: 200, minFreePercentage: 15, scalingFactor: 1.5}}
internal_access: {type: workload-list, workloads: [//gvc/shop/workload/checkout]}
proxy: {minReplicas: 2, maxReplicas: 4}
backup: {enabled: true, mode: wal-g, walg: {intervalSeconds: 7200}, provider: gcp, gcp: {bucket: example-backups, prefix: shop}}
