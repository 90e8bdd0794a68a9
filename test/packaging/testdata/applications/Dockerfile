# A host with third-party applications, unchanged from Debian. "tools/image.sh host" builds it.
FROM localhost/pgha-test-host:installed
RUN apt-get install dbconfig-no-thanks miniflux sqitch libdbd-pg-perl python3-psycopg curl && systemctl disable miniflux
