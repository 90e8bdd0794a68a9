# Three members, three etcd, one HAProxy, on one machine: to try it out, and as a pattern.
#
#     export POSTGRES_PASSWORD=… REPLICATION_PASSWORD=… RESTAPI_PASSWORD=…
#     docker compose -f deploy/compose/compose.yml up --build --detach
#     docker compose -f deploy/compose/compose.yml exec a pghactl list
#     psql -h 127.0.0.1 -p 5000 -U postgres app        # 5001: read-only, 7000: state of the servers
#
# On three machines of your own use deploy/systemd, or one service of this file on each.
name: pgha

x-image: &image
  image: pgha
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: unless-stopped

x-member: &member
  <<: *image
  # etcd stops last: a member that cannot reach it takes longer to stop.
  depends_on: [etcd1, etcd2, etcd3]
  # A clean stop writes a checkpoint and hands the cluster over.
  stop_grace_period: 2m
  shm_size: 256m
  # Where the engine may raise limits (one that runs as root mostly may), this keeps the fencer's deadline from waiting for a
  # busy processor or for swapped-out memory. Elsewhere no container would start with it.
  #ulimits: {rtprio: 20, memlock: -1}
  # The fencer alone takes it up: the kernel closes PostgreSQL's port when the lease has run out, even
  # if the whole container stood still (pgha.network_fence).
  cap_add: [NET_ADMIN]
  environment: &environment
    PATRONI_ETCD3_HOSTS: etcd1:2379,etcd2:2379,etcd3:2379
    POSTGRES_USER: ${POSTGRES_USER:-postgres}
    POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    POSTGRES_DB: ${POSTGRES_DB:-app}
    PATRONI_REPLICATION_PASSWORD: ${REPLICATION_PASSWORD:?set REPLICATION_PASSWORD}
    # For whatever changes something, a switchover for instance; health checks need none.
    PATRONI_RESTAPI_USERNAME: ${RESTAPI_USER:-pgha}
    PATRONI_RESTAPI_PASSWORD: ${RESTAPI_PASSWORD:?set RESTAPI_PASSWORD}

x-etcd: &etcd
  <<: *image
  entrypoint: ["pgha-agent", "etcd", "/etc/pgha/etcd.yml"]
  command: []
  # On SIGTERM a member waits until the others keep their majority, which `down` would never give them.
  stop_signal: SIGINT

services:
  a:
    <<: *member
    hostname: a
    environment: {<<: *environment, PATRONI_NAME: a}
    volumes: ["a:/var/lib/postgresql/data"]
  b:
    <<: *member
    hostname: b
    environment: {<<: *environment, PATRONI_NAME: b}
    volumes: ["b:/var/lib/postgresql/data"]
  c:
    <<: *member
    hostname: c
    environment: {<<: *environment, PATRONI_NAME: c}
    volumes: ["c:/var/lib/postgresql/data"]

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
    image: haproxy:2.6
    restart: unless-stopped
    volumes: ["../haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports:
      - "127.0.0.1:5000:5000"
      - "127.0.0.1:5001:5001"
      - "127.0.0.1:7000:7000"

volumes:
  a:
  b:
  c:
  etcd1:
  etcd2:
  etcd3:
