scope: Main_1
name: a
restapi:
  listen: 10.0.0.1:8008
kubernetes: {namespace: db, labels: {app: pg}}
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  authentication:
    replication: {username: replicator, password: rep-pass}
bootstrap:
  dcs: {ttl: 3}
