scope: main
name: a
restapi: {listen: 10.0.0.1:8008}
etcd3: {hosts: 10.0.0.1:2379}
postgresql:
  listen: 10.0.0.1:5432
  data_dir: /data/pg
  authentication:
    replication: {username: replicator, password: rep-pass}
pgha:
  tls: {mode: required}
