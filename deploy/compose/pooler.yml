# Adds PgBouncer to compose.yml. It holds its clients' queries during a switchover, so that they see no error.
#
#     export POOLER_PASSWORD=$(openssl rand -hex 16)
#     docker compose -f deploy/compose/compose.yml -f deploy/compose/pooler.yml up --build --detach
#     psql -h 127.0.0.1 -p 6432 -U ROLE app        # any role with a password, except superusers
#
# This is a separate file because podman-compose 1.0 ignores profiles, and would always start these services.

x-member: &member
  environment:
    PGHA_POOLERS_ADDRESSES: pooler:6432
    PGHA_POOLERS_PASSWORD: ${POOLER_PASSWORD:?set POOLER_PASSWORD}

services:
  a: *member
  b: *member
  c: *member

  # Runs once per start, and keeps the members' secrets out of the pooler's container.
  certificate:
    image: pgha
    entrypoint: [pooler-certificate]
    command: ["--hosts", "pooler,localhost,127.0.0.1"]
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
      PGHA_CLUSTER_SECRET: ${CLUSTER_SECRET}
    volumes: ["pooler-tls:/etc/pgha-pooler-tls"]
    tmpfs: [/var/lib/postgresql/data] # in place of the anonymous volume that the image would get

  pooler:
    image: pgha
    # This also covers the first start, if the certificate has not been written yet.
    restart: unless-stopped
    depends_on: [haproxy]
    entrypoint: [pgha-agent, pooler]
    command: ["--server=haproxy:5000", "--listen=0.0.0.0:6432", "--metrics-listen=0.0.0.0:9127", "--dir=/run/pgha-pooler"]
    stop_grace_period: 20s
    environment:
      PGHA_POOLERS_PASSWORD: ${POOLER_PASSWORD:?set POOLER_PASSWORD}
      PGHA_TLS_CA_FILE: /etc/pgha-pooler-tls/ca.crt
      PGHA_TLS_CERT_FILE: /etc/pgha-pooler-tls/tls.crt
      PGHA_TLS_KEY_FILE: /etc/pgha-pooler-tls/tls.key
    volumes: ["pooler-tls:/etc/pgha-pooler-tls"]
    tmpfs: [/var/lib/postgresql/data] # in place of the anonymous volume that the image would get
    ports: ["127.0.0.1:6432:6432"]

volumes:
  pooler-tls:
