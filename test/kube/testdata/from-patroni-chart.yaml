# The default values of Patroni's chart, translated to this chart. The claim names match the old release.
replicas: 5
fullnameOverride: my-release-patroni
database: postgres
credentials: {superuser: tea, admin: cola, standby: pinacolada}
env: [{name: PATRONI_REPLICATION_USERNAME, value: standby}]
persistence: {size: 2Gi, mountPath: /home/postgres/pgdata, dataDirectory: pgroot/data, name: storage-volume}
# The data directory has Spilo's archive_mode setting, but its archive_command is not in this image.
parameters: {archive_command: /bin/true}
# Passwords set before PostgreSQL 14 are MD5 hashes. The md5 method also accepts SCRAM passwords.
# Applications may connect without TLS, as before.
pgHba:
  - local all all trust
  - local replication all trust
  - hostssl replication all all md5 clientcert=verify-ca
  - hostssl all @/run/postgresql/member-roles all md5 clientcert=verify-ca
  - host all @/run/postgresql/member-roles all reject
  - host all all all md5
roleLabel: {name: spilo-role, primary: master, replica: replica}
user: {uid: 101, gid: 103}
synchronousMode: "off"
