scope: main
name: a
restapi:
  listen: 10.0.0.1:8008
  verify_client: always
  server_tokens: none
etcd3:
  hosts: 10.0.0.1:2379,10.0.0.2:2379
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  data_dir: /data/pg
  authentication:
    replication: {username: replicator, password: rep-pass, sslmode: full, gssencmode: "yes", channel_binding: must, sslnegotiation: fast}
log: {type: xml, level: LOUD, mode: 01777, format: '%(mesage)s', dateformat: '%Q'}
watchdog: {mode: sometimes, safety_margin: -3, driver: mine, device: watchdog}
