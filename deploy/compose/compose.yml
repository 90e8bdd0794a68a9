# Three PostgreSQL members, three etcd members and HAProxy on one machine, for evaluation and as a template.
#
#     export POSTGRES_PASSWORD=$(openssl rand -hex 24)
#     docker compose -f deploy/compose/compose.yml up --build --detach
#     docker compose -f deploy/compose/compose.yml exec a pghactl list
#     psql -h 127.0.0.1 -p 5000 -U postgres app        # 5001: replicas, 7000: HAProxy statistics
#
# The cluster secret for TLS and the other passwords are derived from this password, so it needs 24 random characters. To
# choose them yourself, also export CLUSTER_SECRET, REPLICATION_PASSWORD or RESTAPI_PASSWORD.
#
# Each commit waits for one standby (quorum commit), which adds a network round trip and that standby's WAL flush. For
# asynchronous replication, run `pghactl edit-config -s synchronous_mode=off` in a member. Once both standbys are cloned,
# commits block while there is none; `pghactl allow-unprotected` lets them proceed.
#
# For backups, also export BACKUP=/backups, which is a volume that the members share, or the URL of a bucket.
#
# For three separate machines, install the packages, or run one member service of this file on each.
name: pgha

x-image: &image
  image: pgha
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: unless-stopped

x-member: &member
  <<: *image
  # Stop etcd last, because a member takes longer to stop without it.
  depends_on: [etcd1, etcd2, etcd3]
  # A clean shutdown writes a checkpoint and hands over to a standby.
  stop_grace_period: 30m
  shm_size: 256m
  # These limits keep CPU load and swapping from delaying the fencer and the agent. Enable them only if the engine may
  # raise limits (usually when it runs as root); otherwise the containers do not start.
  #ulimits: {rtprio: 20, memlock: -1}
  # Only the fencer uses this capability. It lets the kernel block PostgreSQL's port when the lease expires, even if the
  # whole container is frozen (pgha.network_fence).
  cap_add: [NET_ADMIN]
  environment: &environment
    PATRONI_ETCD3_HOSTS: etcd1:2379,etcd2:2379,etcd3:2379
    PGHA_TLS_ETCD: "true"
    # The name under which clients with sslmode=verify-full reach the members, in addition to localhost.
    PGHA_TLS_HOSTS: haproxy
    PGHA_CLUSTER_SECRET: ${CLUSTER_SECRET}
    POSTGRES_USER: ${POSTGRES_USER:-postgres}
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    POSTGRES_DB: ${POSTGRES_DB:-app}
    PATRONI_REPLICATION_PASSWORD: ${REPLICATION_PASSWORD}
    # Required for requests that change the cluster, such as a switchover. Health checks need no credentials.
    PATRONI_RESTAPI_USERNAME: ${RESTAPI_USER:-pgha}
    PATRONI_RESTAPI_PASSWORD: ${RESTAPI_PASSWORD}
    # Unset means no backups. podman-compose 1.0 does not accept an empty default.
    PGHA_BACKUP: ${BACKUP}
    # Roles and databases, and the address in the connection strings of those roles.
    PGHA_DECLARATION: /etc/pgha/declaration/cluster.yml
    PGHA_CREDENTIALS_ADDRESSES: haproxy:5000

x-etcd: &etcd
  <<: *image
  command: ["etcd", "/etc/pgha/etcd.yml"]
  environment:
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    PGHA_CLUSTER_SECRET: ${CLUSTER_SECRET}
  # On SIGTERM a member waits until the others have a majority without it, which never happens during `down`.
  stop_signal: SIGINT

services:
  a:
    <<: *member
    hostname: a
    environment: {<<: *environment, PATRONI_NAME: a}
    volumes: ["a-data:/var/lib/postgresql/data", "backups:/backups", "./declaration:/etc/pgha/declaration:ro"]
  b:
    <<: *member
    hostname: b
    environment: {<<: *environment, PATRONI_NAME: b}
    volumes: ["b-data:/var/lib/postgresql/data", "backups:/backups", "./declaration:/etc/pgha/declaration:ro"]
  c:
    <<: *member
    hostname: c
    environment: {<<: *environment, PATRONI_NAME: c}
    volumes: ["c-data:/var/lib/postgresql/data", "backups:/backups", "./declaration:/etc/pgha/declaration:ro"]

  etcd1:
    <<: *etcd
    hostname: etcd1
    volumes: ["./etcd1.yml:/etc/pgha/etcd.yml:ro", "etcd1:/var/lib/postgresql/data"]
  etcd2:
    <<: *etcd
    hostname: etcd2
    volumes: ["./etcd2.yml:/etc/pgha/etcd.yml:ro", "etcd2:/var/lib/postgresql/data"]
  etcd3:
    <<: *etcd
    hostname: etcd3
    volumes: ["./etcd3.yml:/etc/pgha/etcd.yml:ro", "etcd3:/var/lib/postgresql/data"]

  haproxy:
    image: haproxy:3.0
    restart: unless-stopped
    # A published port does not reach the container's loopback interface.
    environment: {STATS_BIND: ":7000"}
    volumes:
      - "../haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"
      - "../haproxy/pgha.lua:/etc/haproxy/pgha.lua:ro"
    ports:
      - "127.0.0.1:5000:5000"
      - "127.0.0.1:5001:5001"
      - "127.0.0.1:7000:7000"

# No name is a prefix of another, because Podman would take the longer one for it.
volumes:
  a-data:
  b-data:
  c-data:
  etcd1:
  etcd2:
  etcd3:
  backups:
