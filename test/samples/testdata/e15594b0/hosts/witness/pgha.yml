# Written by "pgha-agent init" for a witness, which runs only pgha-etcd.
scope: "main"
name: "db3-witness"

pgha:
  state_dir: "/var/lib/pgha/etcd"
  tls:
    secret_file: "/etc/pgha/cluster.secret"
  etcd:
    enabled: true
    data_dir: "/var/lib/pgha/etcd"
    listen_client: "192.0.2.3:2379"
    listen_peer: "192.0.2.3:2380"
    advertise_client: "192.0.2.3:2379"
    advertise_peer: "192.0.2.3:2380"
    # Only for finding the cluster: the members are stored in it, so this list needs no update.
    seeds: ["192.0.2.1:2379", "192.0.2.2:2379", "192.0.2.3:2379"]
