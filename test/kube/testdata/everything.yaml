# Enables every optional feature.
replicas: 5
fullnameOverride: orders
scope: orders
image: {repository: registry.example.com/pgha, tag: "15.2", pullPolicy: Always, pullSecrets: [registry]}
credentials: {username: root, superuser: "s: #1", admin: a, standby: b, restapi: c}
database: orders
synchronousMode: quorum
strict: true
parameters: {max_connections: 300, shared_buffers: 1GB, log_connections: true, random_page_cost: 1.1, work_mem: 1048576}
pgHba: [local all all trust, hostssl replication all all scram-sha-256, hostssl all all all scram-sha-256]
settings: {ttl: 20, maximum_lag_on_failover: 104857600}
tls: {existingSecret: orders-tls, internal: true}
nodeSelector: {disk: fast}
tolerations: [{key: workload, operator: Equal, value: database, effect: NoSchedule}]
antiAffinity: required
zones: {spread: required}
priorityClassName: high
podAnnotations: {example.com/team: orders}
env: [{name: TZ, value: Europe/Berlin}]
persistence: {size: 100Gi, storageClass: fast, annotations: {example.com/keep: "yes"}, subPath: orders}
walPersistence: {enabled: true}
etcd: {replicas: 5, nodeSelector: {disk: small}}
tags: {failover_priority: 2}
instances: [{name: reports, replicas: 2, zone: west, tags: {nofailover: true, nosync: true}, walPersistence: {size: 1Gi}}]
sidecars: [{name: uploader, image: "registry.example.com/uploader:1", volumeMounts: [{name: exchange, mountPath: /exchange}]}]
extraVolumes: [{name: exchange, emptyDir: {}}]
extraVolumeMounts: [{name: exchange, mountPath: /exchange}]
pooler: {enabled: true, replicas: 3, poolMode: statement, tls: {existingSecret: mine}, antiAffinity: required}
proxy: {replicas: 3, maxReplicas: 6, maximumLag: 1GB}
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}, loadBalancerSourceRanges: [10.0.0.0/8]}
roleLabel: {name: spilo-role, primary: master, replica: replica}
access: {from: [{podSelector: {matchLabels: {app: shop}}}, {ipBlock: {cidr: 10.0.0.0/8}}], monitoring: [{namespaceSelector: {matchLabels: {name: monitoring}}}]}
serviceAccount: {annotations: {example.com/role: orders}}
fence: {network: true}
livenessProbe: {enabled: true}
podLabels: {example.com/team: orders}
backup:
  pgbackrest:
    global: {repo1-retention-full: "4", repo2-retention-full: 2}
    repos:
      - {name: repo1, s3: {bucket: b, endpoint: s3.example.com, region: r}, schedules: {full: "0 2 * * 0", incremental: "0 */4 * * *"}}
      - {name: repo2, volume: {}}
  logical: {interval: 6h, to: "file:///pgbackrest/dumps", keep: 3}
  verify: {schedule: "CRON_TZ=Europe/Berlin 0 5 * * 6", probe: "SELECT count(*) > 0 FROM public.orders"}
  replicas: {threshold_megabytes: 10240000}
backupStorage: {envSecret: backup-keys, filesSecret: backup-keys, mountPath: /pgbackrest, volume: {enabled: true}}
monitoring: {enabled: true, databases: [orders, archive], podMonitor: false, rules: false} # no operator in the tests
ui: read
notify: {existingSecret: mine, minSeverity: info}
commonLabels: {example.com/team: shop, example.com/cost-center: "42"}
initContainers: [{name: prepare, command: ["true"]}]
podSecurityContext: {supplementalGroups: [2000]}
containerSecurityContext: {privileged: false}
topologySpreadConstraints: [{topologyKey: example.com/rack, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}]
