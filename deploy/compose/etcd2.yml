# One of three etcd members, run by `pgha-agent etcd` in a separate container.
scope: main
name: etcd2
pgha:
  tls:
    mode: required # the entrypoint provides the cluster secret
  etcd:
    enabled: true
    name: etcd2
    data_dir: /var/lib/postgresql/data/etcd
    listen_client: 0.0.0.0:2379
    listen_peer: 0.0.0.0:2380
    advertise_client: etcd2:2379
    advertise_peer: etcd2:2380
    seeds: ["etcd1:2379", "etcd2:2379", "etcd3:2379"]
