# A Debian host with systemd for the package test. "tools/image.sh host" builds it.
#
# PostgreSQL is installed and purged again. That leaves its dependencies installed and its packages in APT's cache, so
# the test can install it without network access, including the "main" cluster that Debian creates and starts.
ARG BASE_IMAGE
FROM $BASE_IMAGE
ARG PG_PACKAGE
RUN set -eux; \
    export DEBIAN_FRONTEND=noninteractive; \
    rm -f /etc/apt/apt.conf.d/docker-clean /usr/sbin/policy-rc.d; \
    printf '%s\n' 'APT::Get::Assume-Yes "true";' 'APT::Install-Recommends "false";' >/etc/apt/apt.conf.d/test; \
    apt-get update; \
    apt-get install systemd systemd-sysv dbus procps; \
    apt-get install "$PG_PACKAGE"; \
    major=$(ls /usr/lib/postgresql); \
    pg_dropcluster --stop "$major" main; \
    dpkg --purge postgresql "postgresql-$major" postgresql-common; \
    systemctl mask getty.target console-getty.service systemd-sysctl.service systemd-binfmt.service \
        apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer; \
    : >/etc/machine-id
ENV DEBIAN_FRONTEND=noninteractive
WORKDIR /root
STOPSIGNAL SIGRTMIN+3
CMD ["/sbin/init"]
