#!/usr/bin/env bash
# Installs the missing dependencies of the tests and the demo.
#
#     tools/deps.sh [interop|acceptance|image|kube|monitoring|notifications|upgrade|zookeeper]
#
# The script installs packages only as root on Debian 12. Elsewhere it lists the requirements. It starts no daemon and
# changes no existing service, because the tests start PostgreSQL and etcd themselves.
set -euo pipefail

# Format: package|program or file that shows it is installed|purpose
readonly NEEDED='
postgresql-15|/usr/lib/postgresql/15/bin/postgres|the database server
postgresql-client-15|/usr/lib/postgresql/15/bin/pg_basebackup|pg_basebackup, pg_rewind, psql
etcd-server|etcd|the consensus store
haproxy|haproxy|routing clients to the primary
pgbouncer|pgbouncer|connection pooling
pgbackrest|pgbackrest|backups and WAL archiving
iproute2|ip|network namespaces for members
iptables|iptables|dropping and resetting connections
strace|strace|injecting disk delays and errors
libfaketime|/usr/lib/*/faketime/libfaketime.so.1|simulating clock jumps
ca-certificates|/etc/ssl/certs/ca-certificates.crt|fetching Go modules
git|git|determining the build version
make|make|running the build
gcc|gcc|the race detector
libc6-dev|/usr/include/stdio.h|the race detector
'
# Additional packages for `tools/deps.sh interop`.
readonly INTEROP='
patroni|patroni|mixed clusters of Patroni and pgha
python3-etcd|/usr/lib/python3/dist-packages/etcd/__init__.py|the etcd client of Patroni
'
# Additional packages for `tools/deps.sh notifications`.
readonly NOTIFICATIONS='
prometheus-alertmanager|prometheus-alertmanager|a target of notifications
'
# Additional packages for `tools/deps.sh zookeeper`.
readonly ZOOKEEPER='
zookeeper|/usr/share/java/zookeeper.jar|a consensus store
python3-kazoo|/usr/lib/python3/dist-packages/kazoo/__init__.py|the ZooKeeper client of Patroni
'
readonly BACKUPS='
barman|barman|backup tests with Barman
barman-cli|barman-wal-archive|WAL archiving to Barman
rsync|rsync|restoring Barman backups
'
# Additional packages for `tools/deps.sh acceptance`.
readonly ACCEPTANCE='
python3-behave|behave|Patroni'"'"'s acceptance tests
openssl|openssl|certificates for the acceptance tests
'
# Additional packages for `tools/deps.sh image`.
readonly IMAGE='
podman|podman|building and running the image
runc|runc|starting containers
netavark|/usr/lib/podman/netavark|container networking
aardvark-dns|/usr/lib/podman/aardvark-dns|DNS for containers
podman-compose|podman-compose|running the Compose file
debootstrap|debootstrap|building a base image without a registry
'
# Additional packages for `tools/deps.sh kube`.
readonly KUBE='
containerd|containerd|the container runtime of the Kubernetes nodes
containernetworking-plugins|/usr/lib/cni/bridge|pod networking
catatonit|catatonit|PID 1 of nodes and pod sandboxes
ipset|ipset|NetworkPolicy enforcement
openssl|openssl|certificates for the API server
procps|pgrep|finding the processes of a node
'
# Additional packages for `tools/deps.sh monitoring`.
readonly MONITORING='
prometheus|prometheus|evaluating alerts and dashboard queries
prometheus-alertmanager|prometheus-alertmanager|delivering alerts
prometheus-postgres-exporter|prometheus-postgres-exporter|metrics of PostgreSQL
prometheus-pgbouncer-exporter|prometheus-pgbouncer-exporter|metrics of PgBouncer
'
# Additional packages for `tools/deps.sh upgrade`.
readonly UPGRADE='
xfsprogs|mkfs.xfs|a file system with reflinks, for pg_upgrade --clone
'
# Additional packages for `tools/deps.sh ui`.
readonly UI='
chromium|chromium|the browser tests
fonts-inter|/usr/share/fonts/*/inter|the font of the screenshots
npm|npm|downloading axe-core
'
# Packages for `tools/deps.sh docs`, which needs no others.
readonly DOCS='
mkdocs|mkdocs|building the documentation site
mkdocs-material|/usr/share/mkdocs/themes/material|its theme
python3-pymdownx|/usr/lib/python3/dist-packages/pymdownx|its Markdown extensions
'
readonly GO_MINIMUM=1.26

readonly POLICY=/usr/sbin/policy-rc.d
readonly POLICY_SAVED=$POLICY.before-pgha
readonly NO_MAIN_CLUSTER=/etc/postgresql-common/createcluster.d/pgha-no-main-cluster.conf

present() { # program, file or glob
    case $1 in
        /*) compgen -G "$1" >/dev/null ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

report() { printf '  %-22s %s\n' "$1" "$2"; }

check_go() {
    if ! command -v go >/dev/null; then
        report go "MISSING: install version $GO_MINIMUM or later, from go.dev; the Debian package is too old"
        return 1
    fi
    local version
    version=$(go env GOVERSION)
    version=${version#go}
    if [ "$(printf '%s\n' "$GO_MINIMUM" "$version" | sort -V | head -n 1)" != "$GO_MINIMUM" ]; then
        report go "TOO OLD: found $version, need $GO_MINIMUM or later"
        return 1
    fi
    report "go $version" present
}

# Prevents packages from starting their services during installation, because the tests need the ports.
block_service_starts() {
    trap unblock_service_starts EXIT
    if [ -e "$POLICY" ] && [ ! -e "$POLICY_SAVED" ]; then
        mv "$POLICY" "$POLICY_SAVED"
    fi
    printf '#!/bin/sh\nexit 101\n' >"$POLICY"
    chmod 755 "$POLICY"
}

unblock_service_starts() {
    rm -f "$POLICY"
    if [ -e "$POLICY_SAVED" ]; then
        mv "$POLICY_SAVED" "$POLICY"
    fi
}

apt_install() {
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" </dev/null
}

install_packages() { # package...
    block_service_starts
    apt-get update -q </dev/null
    case " $* " in
        *" postgresql-15 "*)
            # The package creates a default cluster unless this is disabled first.
            apt_install postgresql-common
            mkdir -p "$(dirname "$NO_MAIN_CLUSTER")"
            echo 'create_main_cluster = false' >"$NO_MAIN_CLUSTER"
            ;;
    esac
    apt_install "$@"
    local package service
    for package in "$@"; do
        case $package in
            postgresql-15) service=postgresql ;;
            etcd-server) service=etcd ;;
            haproxy) service=haproxy ;;
            containerd) # has a systemd unit but no init script
                ! command -v systemctl >/dev/null || systemctl disable containerd
                continue
                ;;
            patroni | pgbouncer | prometheus*) service=$package ;;
            *) continue ;;
        esac
        update-rc.d "$service" disable # also disables the systemd unit if systemctl is installed
    done
}

main() {
    local missing=() package marker purpose needed=$NEEDED
    case ${1:-} in
        interop) needed+=$INTEROP$BACKUPS ;;
        acceptance) needed+=$INTEROP$ACCEPTANCE ;; # includes Patroni's dependencies
        notifications) needed+=$NOTIFICATIONS ;;
        zookeeper) needed+=$ZOOKEEPER$INTEROP ;;
        image) needed+=$IMAGE ;;
        monitoring) needed+=$MONITORING ;;
        upgrade) needed+=$UPGRADE ;;
        ui) needed+=$UI ;;
        docs) needed=$DOCS ;;
        kube) needed+=$IMAGE$KUBE ;;
    esac
    while IFS='|' read -r package marker purpose; do
        [ -n "$package" ] || continue
        if present "$marker"; then
            report "$package" present
        else
            missing+=("$package")
        fi
    done <<<"$needed"

    if [ "${#missing[@]}" -gt 0 ]; then
        local release
        release=$(. /etc/os-release 2>/dev/null && echo "${ID:-}-${VERSION_ID:-}" || true)
        if [ "$release" != debian-12 ]; then
            echo 'Automatic installation is supported only on Debian 12. Install the equivalents of these packages:' >&2
            printf '%s\n' "$needed" | awk -F '|' 'NF {printf "  %-22s %s\n", $1, $3}' >&2
            echo "Missing: ${missing[*]}" >&2
            exit 1
        fi
        if [ "$(id -u)" -ne 0 ]; then
            echo "Missing: ${missing[*]}" >&2
            echo "Run as root:  $(pwd)/tools/deps.sh" >&2
            exit 1
        fi
        install_packages "${missing[@]}"
        for package in "${missing[@]}"; do
            report "$package" installed
        done
    fi
    check_go
}

echo '=== deps'
main "$@"
