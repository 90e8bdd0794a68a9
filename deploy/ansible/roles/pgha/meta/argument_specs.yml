---
argument_specs:
  main:
    short_description: Install, extend or upgrade a pgha cluster on Debian
    options:
      pgha_package:
        description: Path of the .deb on the control node. A newer version is installed on one host at a time.
        type: path
        required: true
      pgha_hosts:
        description: Addresses of the initial members, which run etcd. Other hosts of the play join as further members.
        type: list
        elements: str
        required: true
      pgha_address:
        description: Address of this host. The default is the address that Ansible connects to.
        type: str
      pgha_site:
        description: Zone of this host.
        type: str
      pgha_pooler:
        description: Whether to run PgBouncer on each host.
        type: bool
      pgha_backup:
        description: URL or shared directory for backups.
        type: str
      pgha_backup_environment:
        description: PGBACKREST_REPO1_* variables, such as the keys of a bucket.
        type: dict
      pgha_encrypt_backups:
        description: Whether a new cluster encrypts its backups. The token contains the passphrase.
        type: bool
      pgha_vip:
        description: Free IP address in the hosts' subnet, which one of them holds for clients.
        type: str
      pgha_dns_name:
        description: Name of a load balancer, for the certificates and connection strings.
        type: str
      pgha_witness:
        description: Whether the last of pgha_hosts is a witness, which runs only etcd.
        type: bool
      pgha_adopt:
        description: Whether the running server on the first of pgha_hosts becomes the primary. It is restarted once.
        type: bool
      pgha_restore:
        description: Whether to restore a lost cluster from pgha_backup, if no host is configured.
        type: bool
      pgha_token:
        description: Token of the lost cluster, for pgha_restore. With it, clients keep their ca.crt.
        type: str
      pgha_replace:
        description: Names of lost members, which a new host removes from the cluster.
        type: list
        elements: str
      pgha_postgresql_package:
        description: Package of the PostgreSQL server, such as postgresql-17.
        type: str
      pgha_cluster_options:
        description: Further options of pgha-agent init that apply to the cluster, such as --cluster=orders.
        type: list
        elements: str
      pgha_member_options:
        description: Further options of pgha-agent init that apply to this host, such as --data-dir=/srv/main.
        type: list
        elements: str
      pgha_wait_seconds:
        description: How long to wait for a healthy cluster, including the clone of a new member.
        type: int
