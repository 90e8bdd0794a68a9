scope: main
name: a
restapi:
  listen: 10.0.0.1:8008
zookeeper: {hosts: [zk1:2181/pg], auth_data: {sasl: "user:password"}}
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  authentication:
    replication: {username: replicator, password: rep-pass}
