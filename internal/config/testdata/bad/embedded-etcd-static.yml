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
  authentication:
    replication: {username: replicator, password: rep-pass}
pgha:
  etcd:
    enabled: true
    data_dir: /data/etcd
    listen_peer: 10.0.0.1:2380
    initial_cluster: {a: "10.0.0.1:2380", b: "10.0.0.2:2380", c: "10.0.0.3:2380"}
    initial_cluster_state: new
    initial_cluster_token: main
    client_hosts: ["10.0.0.2:2379", "10.0.0.3:2379"]
