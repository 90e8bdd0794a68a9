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
    managed_by: systemd
    listen_client: nowhere
    advertise_client: 0.0.0.0:2379
    listen_peer: 10.0.0.1:2380
    seeds: ["10.0.0.3:port"]
    heartbeat_interval: 1ms
    election_timeout: 1ms
