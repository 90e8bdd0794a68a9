# A host with Debian's Patroni and the programs that usually run beside it. "tools/image.sh host" builds it.
FROM localhost/pgha-test-host:installed
RUN apt-get install patroni python3-etcd etcd-server cron && \
    pg_dropcluster --stop "$(ls /usr/lib/postgresql)" main && \
    systemctl disable etcd haproxy pgbouncer keepalived && \
    rm -rf /var/lib/etcd/default
COPY setup writer /usr/local/bin/
