# For the major upgrade test only: the image "pgha" with one more version of PostgreSQL, which tools/image.sh takes from
# conda-forge. The layout is that of deploy/docker/Dockerfile with PG_MAJOR=18 and PG_PREVIOUS=15.
FROM localhost/pgha
ARG PG_MAJOR
# conda-forge's programs contain the path of their installation, so the image must use the same one.
ARG PREFIX
USER 0
COPY . $PREFIX
RUN set -eux; \
    mv /usr/lib/postgresql/*/bin/pgha-initdb "$PREFIX/bin/"; \
    ln -s "$PREFIX" "/usr/lib/postgresql/$PG_MAJOR"; \
    sed -i "s,/usr/lib/postgresql/[0-9]*/,/usr/lib/postgresql/$PG_MAJOR/," /usr/lib/pgha/pgha.yml /etc/pgha/pgha.yml
ENV PATH=/usr/lib/postgresql/$PG_MAJOR/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER 999:999
