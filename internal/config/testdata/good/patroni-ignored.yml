scope: main
name: a
restapi:
  listen: 10.0.0.1:8008
  ciphers: HIGH
  request_queue_size: 10
  thread_pool_size: 8
etcd3:
  hosts: 10.0.0.1:2379,10.0.0.2:2379
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  use_slots: true
  authentication:
    replication: {username: replicator, password: rep-pass}
# Settings of Patroni that pgha knows and does not need.
thread_pool_size: 8
thread_stack_size: 512kB
ttl: 30
loop_wait: 10
log:
  traceback_level: DEBUG
  loggers: {patroni.postmaster: WARNING}
kubernetes: {namespace: default}
bootstrap:
  users:
    admin: {password: admin}
