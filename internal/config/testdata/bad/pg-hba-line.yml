scope: main
name: a
restapi:
  listen: 10.0.0.1:8008
etcd3:
  hosts: 10.0.0.1:2379,10.0.0.2:2379
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  pg_hba:
    - host all all 10.0.0.0/8 md5
    - host all all 10.1.0.0/16 md5
    - key: value
  authentication:
    replication: {username: replicator, password: rep-pass}
