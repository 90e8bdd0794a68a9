# Default values of the pgha chart. See docs/reference/helm-values.md and docs/how-to/kubernetes.md.

# Number of PostgreSQL members. Each has its own volume. Three members tolerate the loss of one.
replicas: 3
# Member tags, for example {failover_priority: 2}. The tag zone defaults to the pod's label topology.kubernetes.io/zone.
tags: {}
# More members, in named sets with their own replicas (default: 1), zone, resources, nodeSelector, tolerations, affinity,
# priorityClassName, tags, persistence and walPersistence. The top-level values are the defaults. For example:
# [{name: reports, resources: {limits: {memory: 16Gi}}, tags: {nofailover: true, nosync: true}}]
instances: []
# Stop all pods, and keep the volumes and Secrets. Changing this back to false starts the cluster again.
shutdown: false

# Objects are named RELEASE-pgha by default.
nameOverride: "" # replaces "pgha" in object names
fullnameOverride: "" # replaces the whole name
# Extra labels of all objects and pods, except the claims of members and etcd. A change triggers a rolling update.
commonLabels: {}
# Cluster name in the consensus store (default: NAMESPACE.{name}). {name} stands for the name of the StatefulSet, such
# as RELEASE-pgha. Clusters that share a store must use different scopes.
scope: ""

# The image for PostgreSQL, etcd, HAProxy and PgBouncer, built from deploy/docker/Dockerfile.
image:
  repository: pgha # include a registry that the nodes can reach: registry.example.com/pgha
  tag: "" # default: the chart's appVersion, followed by -pg18 with postgresVersion 18
  pullPolicy: IfNotPresent # or Always, Never
  pullSecrets: [] # names of image pull Secrets
# Major version of PostgreSQL, which selects the image unless image.tag is set. The default image has version 17.
# Raising it upgrades the cluster; see docs/how-to/major-upgrade.md.
postgresVersion: null
# An upgrade keeps one standby on the old version until `pghactl upgrade finish` or `pghactl upgrade revert`.
upgradeKeepStandby: false

# Credentials are applied at bootstrap only; later changes do not affect the database. Missing passwords are generated
# in the cluster and stored in the Secret RELEASE-pgha-credentials, which is kept on uninstall.
credentials:
  username: "" # superuser name (default: postgres)
  superuser: "" # superuser password
  admin: "" # password of the application role "admin", which owns the database (docs/reference/roles.md)
  standby: "" # password of the replication role
  restapi: "" # password for REST API requests that change state
  # Use an existing Secret instead. Required key: superuser. Optional keys: username, admin, standby, restapi.
  existingSecret: ""
# Database to create at bootstrap, owned by admin. Avoid "postgres": its owner can delay the agent's logins.
database: app
# Options for initdb. Without a locale, text sorts by code point, which no update of the C library changes.
initdb: [{encoding: UTF8}, data-checksums]

# Roles and databases that the leader keeps as declared, in the syntax of docs/reference/declaration.md. For example:
#   roles: [{name: shop, password: generate}]
#   databases: [{name: shop, owner: shop, extensions: [pg_trgm], init_sql: "CREATE TABLE items (name text);"}]
roles: []
databases: [] # removing an entry drops nothing; only state: absent does
initSQLConfigMap: "" # ConfigMap with the files that init_sql names, such as shop.sql
# The Secret of each role with a generated password. It is kept on uninstall.
roleSecrets:
  name: "{cluster}-role-{role}" # {cluster} is RELEASE-pgha; {role} is in lower case, with - for _
  host: "" # host in the connection strings (default: the Service RELEASE-pgha)
  port: 5432 # port in the connection strings

# The next five values are also applied to a running cluster. Whenever one of these settings changes, all are applied
# again, which reverts a change of any of them with `pghactl edit-config`.

# "off": asynchronous replication. "on": commits wait for designated standbys. "quorum": commits wait for a quorum of
# standbys. With "on" and "quorum", a failover loses no acknowledged commit, and each commit takes a network round trip
# and a standby's WAL flush longer. If empty, it is "quorum".
synchronousMode: ""
# Block commits when no standby is available. true requires the mode "on" or "quorum". If null, a synchronous cluster is
# strict while it has three or more members. Members tagged nosync or nostream do not count.
strict: null
# PostgreSQL parameters, for example {work_mem: 16MB, max_connections: 500}. They override the defaults, which size
# memory and WAL from resources.limits.memory and the volume (docs/how-to/change-settings.md).
parameters: {}
# Roll out parameters that need a restart: the standbys one at a time, then one switchover.
autoRestart: true
# The complete pg_hba.conf. member-roles lists the superuser and the replication role, which need a member's
# certificate in addition to their password. To allow applications without TLS, add `host` rules, after one that
# rejects member-roles.
pgHba:
  - local all all trust
  - local replication all trust
  - hostssl replication all all scram-sha-256 clientcert=verify-ca
  - hostssl all @/run/postgresql/member-roles all scram-sha-256 clientcert=verify-ca
  - hostssl all all all scram-sha-256
# Any other dynamic setting, under its name in the configuration reference, for example {ttl: 20}. The chart's file
# defaults.yaml has the defaults.
settings: {}

# Backups, in the syntax of pgha.backup (docs/how-to/backups.md). The shortest form is one location, such as
# s3://BUCKET/PREFIX?region=eu-west-1, or /backups with backupStorage.volume. The profiles have examples.
backup: null
# What the members need to reach the locations in backup and dataSource. For workload identity, use
# serviceAccount.annotations instead of a Secret.
backupStorage:
  envSecret: "" # Secret whose keys become variables, such as PGBACKREST_REPO1_S3_KEY or AWS_ACCESS_KEY_ID
  filesSecret: "" # Secret that is mounted at /etc/pgbackrest/conf.d, for *.conf files, key files and CA certificates
  mountPath: /backups # where the volume is mounted
  # A volume that all members share. It is kept on uninstall. With existingClaim, the other keys have no effect.
  volume: {enabled: false, existingClaim: "", size: 50Gi, storageClass: "", accessModes: [ReadWriteMany]}
# Resources of each member's container "backup", which runs backups and dumps and is otherwise idle.
backupResources:
  requests: {cpu: 10m, memory: 32Mi} # on a busy node, the CPU request is the share that a backup gets
  limits: {cpu: 2, memory: 1Gi} # a backup that needs more memory fails, and PostgreSQL keeps running
# Restore the running cluster, once for each id: {id: incident-42, to_time: "2026-05-04 12:00:00+00"}. This discards all
# later transactions, unless you add accept: false. A single member also needs member: POD and in_place: true.
restore: {}
# Create the cluster from the backups of another: {cluster: ITS_SCOPE, backup: ITS_BACKUP_VALUE}, optionally with a
# target such as to_time. It has no effect on a cluster that exists.
dataSource: {}
# Run as a read-only standby of another cluster. The credentials must be those of that cluster.
standby:
  enabled: null # true: a standby cluster. false promotes it; leaving the value out does not.
  host: "" # stream from this address, in addition to replaying the WAL archive in backup
  port: 5432 # port of host
  slot: "" # replication slot on host, which keeps the WAL that this cluster needs

# All traffic uses TLS. By default the certificates come from a generated cluster secret, which is stored with the
# certificate of its CA in the Secret RELEASE-pgha-cluster-secret and kept on uninstall.
tls:
  hosts: [] # names of PostgreSQL's certificate besides those of the Services, for example of a load balancer
  clusterSecret: "" # use this Secret with the keys secret and ca.crt, for example a copy from another release
  existingSecret: "" # Secret with tls.crt and tls.key that PostgreSQL presents instead, for example from cert-manager
  # Use existingSecret for the REST API, etcd and replication too, in place of a cluster secret. Requires ca.crt and the
  # names that are listed in docs/how-to/kubernetes.md. Set this at install time: changing it later requires downtime.
  internal: false

# Resources of each member. With all defaults the release requests 2080m CPU; see profiles/laptop.yaml for less.
resources:
  requests: {cpu: 500m} # the memory request defaults to the limit, which protects the pod under memory pressure
  limits: {memory: 1Gi} # no CPU limit, because throttling would also delay the fencer
# Requests and limits of the small containers (gateway, addresses, certificate and the test). By default they have 64Mi
# of memory, and a CPU limit of 200m if the main container of their pod has a CPU limit.
helperResources: {}
# Node labels that members require, for example {disk: fast}. Also the default for etcd and the proxy.
nodeSelector: {}
tolerations: [] # likewise: [{key: workload, operator: Equal, value: database, effect: NoSchedule}]
# Custom affinity for the members. For these pods it replaces antiAffinity and zones.
affinity: {}
# Spread members and etcd across nodes: preferred or required. With required, surplus pods stay Pending.
antiAffinity: preferred
# Spread members and etcd across zones.
zones:
  spread: preferred # or required
# Spread constraints of all pods, in place of zones.spread. labelSelector defaults to the pods of the same component.
topologySpreadConstraints: []
# PriorityClass of all pods.
priorityClassName: ""
# Annotations of the member, etcd and proxy pods. A change triggers a rolling update of all of them.
podAnnotations: {}
# Extra labels of the members, for example for Azure workload identity.
podLabels: {}
# Extra environment variables of the members, for example [{name: TZ, value: Europe/Berlin}].
env: []
# Extra containers in each member's pod. image and securityContext default to those of the chart's containers.
sidecars: []
# Extra init containers in each member's pod, with the same defaults.
initContainers: []
# Extra volumes of each member's pod, for example [{name: dictionaries, configMap: {name: dictionaries}}].
extraVolumes: []
# Mounts of extraVolumes in PostgreSQL's container, for example [{name: dictionaries, mountPath: /dictionaries}].
extraVolumeMounts: []
# Notifications about failovers and problems (docs/how-to/monitoring.md).
notify:
  existingSecret: "" # Secret with ntfy-url, webhook-url or alertmanager-url, and optionally ntfy-token and so on
  minSeverity: warning # info, warning or critical

# The data volume of each member. It is kept on uninstall. See docs/how-to/kubernetes.md for resizing.
persistence:
  size: 10Gi # includes WAL unless walPersistence is enabled; a larger value grows the volumes without a restart
  initialSize: "" # only for Argo CD and `helm template`: the size at installation, once size is larger
  # Multiply the size by scalingFactor, up to maxCapacity, when less than minFreePercentage is free.
  autoscaling: {enabled: false, maxCapacity: 100Gi, minFreePercentage: 10, scalingFactor: 1.2}
  storageClass: "" # default: the cluster's default StorageClass
  accessModes: [ReadWriteOnce] # ReadWriteOncePod restricts the volume to one pod, if the driver supports it
  annotations: {} # PersistentVolumeClaim annotations, for example for backup tools
  mountPath: /var/lib/postgresql/data # mount point in the container
  subPath: "" # mount only this directory of the volume
  dataDirectory: pgdata # data directory, relative to mountPath
  name: data # claims are named NAME-RELEASE-pgha-0 and so on
# A separate volume for WAL. Set this at install time.
walPersistence:
  enabled: false # create the volume
  size: 5Gi # size per member
  initialSize: "" # see persistence
  autoscaling: {enabled: false, maxCapacity: 50Gi, minFreePercentage: 10, scalingFactor: 1.2} # see persistence
  storageClass: "" # default: the cluster's default StorageClass, not persistence.storageClass
  accessModes: [ReadWriteOnce] # see persistence
  annotations: {} # see persistence

# The consensus store. It cannot be changed while the members are running. See docs/how-to/consensus-store.md.
store:
  type: etcd # etcd, kubernetes (a Lease; needs no other pod) or zookeeper
  # The agents' section zookeeper, for example {hosts: [zk-0.zk:2181]}. For credentials, set PATRONI_ZOOKEEPER_AUTH_DATA
  # in env; for certificates, use extraVolumes.
  zookeeper: {}

# With store.type etcd, the chart deploys etcd unless hosts or srv points to an external etcd (API v3).
etcd:
  replicas: 3 # 1, 3, 5 or 7; can be changed at any time
  # External endpoints, for example [etcd-0.example.com:2379]. For authentication, set PATRONI_ETCD3_USERNAME and
  # PATRONI_ETCD3_PASSWORD in env.
  hosts: []
  srv: "" # alternatively, a domain whose SRV records list the endpoints
  tlsSecret: "" # Secret with ca.crt, tls.crt and tls.key for the external etcd
  persistence: {size: 2Gi, storageClass: "", accessModes: [ReadWriteOnce], annotations: {}} # per etcd member
  resources: {requests: {cpu: 100m}, limits: {memory: 256Mi}} # per etcd member
  nodeSelector: {} # default: the top-level nodeSelector; the top-level affinity is not inherited
  tolerations: [] # default: the top-level tolerations

# HAProxy routes port 5432 to the primary and port 5433 to the standbys.
proxy:
  enabled: true # if false, the Service selects the primary's pod by its role label
  replicas: 2 # with a single proxy, losing its node blocks clients until the pod is replaced
  maxReplicas: 0 # if above replicas, scale between the two by CPU usage; requires the metrics API
  targetCPU: 70 # with maxReplicas: the average usage to maintain, in percent of the CPU request
  maximumLag: 16MB # standbys with more replication lag receive no connections
  connectTimeout: 150ms # must exceed the round-trip time from a proxy to the farthest member
  resources: {requests: {cpu: 100m}, limits: {memory: 256Mi}} # per proxy
  nodeSelector: {} # default: the top-level nodeSelector
  tolerations: [] # default: the top-level tolerations

# PgBouncer, behind the Service RELEASE-pgha-pooler. It holds its clients' queries during a planned change of the primary.
pooler:
  enabled: false # a change replaces the members' pods
  replicas: 2 # each has its own pools; together they use at most two thirds of max_connections
  poolMode: transaction # or statement; in session mode a switchover disconnects the clients
  settings: {} # any other PgBouncer setting, for example {default_pool_size: 25, max_client_conn: 1000}
  # Default: the top-level image. Replacing a pooler disconnects its clients, so pin these to upgrade only the members.
  image: {repository: "", tag: ""}
  tls: {existingSecret: ""} # Secret with tls.crt and tls.key for the clients (default: issued by the cluster's CA)
  service: {type: ClusterIP, annotations: {}, loadBalancerSourceRanges: []} # see service
  drainSeconds: 30 # how long a terminating pooler keeps serving its remaining clients
  resources: {requests: {cpu: 100m}, limits: {memory: 256Mi}} # per PgBouncer; its pod also has a proxy's containers
  antiAffinity: preferred # spread the poolers across nodes: preferred or required
  affinity: {} # replaces antiAffinity and the spread across zones
  nodeSelector: {} # default: the top-level nodeSelector
  tolerations: [] # default: the top-level tolerations

# The Service RELEASE-pgha, which applications connect to.
service:
  type: ClusterIP # or NodePort, LoadBalancer
  annotations: {} # for example {service.beta.kubernetes.io/aws-load-balancer-scheme: internal}
  loadBalancerSourceRanges: [] # networks that the load balancer accepts, for example [10.0.0.0/8]
# The pod label that shows a member's role. The Services RELEASE-pgha-primary and -replica select on it.
roleLabel:
  name: role # label key
  primary: primary # value on the primary
  replica: replica # value on running standbys

# The web UI on port 8008 of each member: full, read or "off".
ui: full
# Require a login for everything on port 8008 but the health checks. Create accounts with `pghactl account add`.
requireLogin: false

# Limit the clients of each port to those in access.
networkPolicy:
  enabled: true # if false, the chart creates no NetworkPolicies
# Let a drain evict only one pod of each component at a time.
podDisruptionBudget:
  enabled: true # if false, the chart creates no PodDisruptionBudgets

# NetworkPolicy rules.
access:
  # Clients of PostgreSQL: "cluster" (any pod, plus external clients unless service.type is ClusterIP), "namespace",
  # or a list of NetworkPolicy peers such as [{podSelector: {matchLabels: {app: shop}}}, {ipBlock: {cidr: 10.0.0.0/8}}].
  from: cluster
  monitoring: [] # NetworkPolicy peers that may scrape metrics on ports 8008 (agents), 9187 (exporters), 7000 (proxy) and 9127 (poolers)

# Metrics, alerts and dashboards (docs/how-to/monitoring.md). Also set access.monitoring.
monitoring:
  enabled: false # add postgres_exporter to each member, and create the objects below
  databases: [] # databases whose tables the vacuum alert covers (default: the value of database)
  resources: {requests: {cpu: 20m}, limits: {memory: 128Mi}} # per exporter
  podMonitor: true # create PodMonitors; requires the Prometheus Operator
  interval: 15s # scrape interval
  # scheme, tlsConfig and basicAuth of the agents' endpoint in the PodMonitor; needed with requireLogin.
  agentEndpoint: {}
  rules: true # create a PrometheusRule with the alerts for this release; requires the Prometheus Operator
  dashboards: true # create a ConfigMap for Grafana's dashboard sidecar; one release is enough for all clusters
  labels: {} # labels of these objects, for example {release: kube-prometheus-stack}

# The agents need permission to label and delete the release's pods, to create Events and to store generated secrets.
rbac:
  create: true # if false, grant these permissions yourself; `helm template` with the default prints the Role
# The ServiceAccount of the members.
serviceAccount:
  create: true # if false, an existing account is used
  name: "" # default: RELEASE-pgha, or "default" if create is false
  annotations: {} # for example for cloud workload identity

# Fencing in addition to the fencer, which kills a primary whose lease has expired.
fence:
  # Block PostgreSQL's port with nftables when the lease expires, even if all processes in the pod are frozen.
  # Requires NET_ADMIN and a namespace that allows it.
  network: false
# There is no liveness probe by default, because a slow PostgreSQL must not be killed.
livenessProbe:
  enabled: false # add a probe that checks only the fencer, for clusters whose policy requires one
# Time for the handover and a clean shutdown before Kubernetes kills the pod. The agent ends a stalled shutdown itself.
terminationGracePeriodSeconds: 1800
# Owner of the volumes. The default matches the image; Spilo uses uid 101 and gid 103. With uid null or "assigned", the
# pods set no user or group, so that OpenShift can assign them.
user: {uid: 999, gid: 999}
# Keys that replace those of the chart in the securityContext of all pods, for example {supplementalGroups: [2000]}.
podSecurityContext: {}
# The same for all containers, for example {appArmorProfile: {type: RuntimeDefault}}.
containerSecurityContext: {}
