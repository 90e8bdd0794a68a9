scope: main
name: a
restapi:
  listen: 0.0.0.0:8008
etcd3:
  hosts: 10.0.0.1:2379,10.0.0.2:2379
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  create_replica_methods: [from_somewhere]
  parameters: {max_connections: 500}
  authentication:
    replication: {username: replicator, password: rep-pass}
log: {static_fields: {a: b}}
bootstrap:
  method: nothing
  dcs:
    ttl: 5
    loop_wait: 4
    maximum_lag_on_failver: 12
    maximum_lag_on_failover: 1MB
    pgha: {failover_timeout: 3, takeover_silenc: 1}
    postgresql: {parameters: {max_connections: 3, port: 1}}
tags:
  nofailover: "false"
  failover_priority: 3
