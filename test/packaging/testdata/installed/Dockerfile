# The host of the package test with the quick start's packages installed, except pgha, so that a test can afford many
# hosts. Debian's own services start at boot, as they would after "apt install". "tools/image.sh host" builds it.
FROM localhost/pgha-test-host
RUN apt-get install postgresql pgbouncer haproxy pgbackrest keepalived curl iptables && \
    apt-get install --download-only patroni python3-pysyncobj etcd-server
# The build shares the host's network, so Debian chooses another port if that one is in use there.
RUN pg_conftool set port 5432
