scope: main
name: a
restapi:
  listen: 10.0.0.1:8008
  keyfile: /etc/k.key
  verify_client: required
etcd3:
  cert: /etc/c.crt
  hosts: 10.0.0.1:2379,10.0.0.2:2379
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  authentication:
    replication: {username: replicator, password: rep-pass}
ctl: {keyfile: /etc/k.key}
pgha:
  etcd: {enabled: true, data_dir: /data/etcd}
  tls: {cert_file: /etc/e.crt, key_file: e.key, etcd: false}
