#!/usr/bin/env bash
# Installs the missing dependencies of the tests and the demo.
#
#     tools/deps.sh [acceptance|cdc|docs|dumps|image|interop|kube|monitoring|notifications|package|stack|ui|upgrade|zookeeper]
#
# The script installs packages only as root on Debian and Ubuntu. Elsewhere it lists what is missing. It starts no daemon
# and changes no existing service, because the tests start PostgreSQL and etcd themselves.
set -euo pipefail

# Format: package|programs or files, any of which shows that it is installed|purpose
readonly NEEDED='
postgresql|postgres|the database server, with pg_basebackup, pg_rewind and psql
etcd-server|etcd|the consensus store
haproxy|haproxy|routing clients to the primary
pgbouncer|pgbouncer|connection pooling
pgbackrest|pgbackrest|backups and WAL archiving
procps|pgrep|finding processes
openssl|openssl|certificates
iproute2|ip|network namespaces for members
e2fsprogs|mkfs.ext4|disks that can be stalled
iptables|iptables|dropping and resetting connections
strace|strace|injecting disk delays and errors
libfaketime|/usr/lib*/faketime/libfaketime.so.1 /usr/lib/*/faketime/libfaketime.so.1|simulating clock jumps
ca-certificates|/etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt|fetching Go modules
git|git|determining the build version
make|make|running the build
gcc|gcc|the PostgreSQL module and the race detector
libc6-dev|/usr/include/stdio.h|the PostgreSQL module and the race detector
'
# Additional packages for `tools/deps.sh interop`.
readonly INTEROP='
patroni|patroni|mixed clusters of Patroni and pgha
python3-etcd|/usr/lib/python3/dist-packages/etcd/__init__.py|the etcd client of Patroni
'
# Additional packages for `tools/deps.sh cdc`.
readonly CDC='
default-jdk-headless|javac|a client for change data capture
libpostgresql-jdbc-java|/usr/share/java/postgresql.jar|its driver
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
'
# Additional packages for `tools/deps.sh image`.
readonly IMAGE='
podman|podman|building and running the image
runc|runc|starting containers
netavark|/usr/lib/podman/netavark|container networking
aardvark-dns|/usr/lib/podman/aardvark-dns|DNS for containers
podman-compose|podman-compose|running the Compose file
'
# Additional packages for `tools/deps.sh package`.
readonly PACKAGE='
gnupg|gpg-agent|signing the checksums and the APT repository
apt-utils|apt-ftparchive|building the APT repository
rpm|rpm|inspecting the .rpm
rpmlint|rpmlint|checking the .rpm
'
# Additional packages for `tools/deps.sh kube`.
readonly KUBE='
containerd|containerd|the container runtime of the Kubernetes nodes
containernetworking-plugins|/usr/lib/cni/bridge|pod networking
catatonit|catatonit|PID 1 of nodes and pod sandboxes
ipset|ipset|NetworkPolicy enforcement
xfsprogs|mkfs.xfs|volumes that can grow while they are mounted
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
# Additional packages for `tools/deps.sh dumps`, which the backup tests also need.
readonly DUMPS='
npm|npm|downloading the emulator of Azure Blob Storage
'
# Packages for `tools/deps.sh stack`, which needs no others.
readonly STACK_ROOT='
debootstrap|debootstrap|building a root file system of another Debian release
debian-archive-keyring|/usr/share/keyrings/debian-archive-keyring.gpg|verifying its packages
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

present() { # programs, files or globs, separated by spaces
    local marker markers
    read -ra markers <<<"$1"
    for marker in "${markers[@]}"; do
        case $marker in
            postgres) "$(dirname "$0")/postgres.sh" >/dev/null 2>&1 ;;
            /*) compgen -G "$marker" >/dev/null ;;
            *) command -v "$marker" >/dev/null ;;
        esac && return
    done
    return 1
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
    # Another make may be installing packages, too.
    exec {lock}>/var/cache/pgha-deps.lock
    flock "$lock"
    block_service_starts
    apt-get update -q </dev/null
    case " $* " in
        *" postgresql "*)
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
            etcd-server) service=etcd ;;
            containerd | haproxy | patroni | pgbouncer | postgresql | prometheus*) service=$package ;;
            *) continue ;;
        esac
        [ ! -e "/etc/init.d/$service" ] || update-rc.d "$service" disable
        ! command -v systemctl >/dev/null || systemctl disable --quiet "$service" || true
    done
}

main() {
    local missing=() package marker purpose needed=$NEEDED
    case ${1:-} in
        interop) needed+=$INTEROP$BACKUPS ;;
        acceptance) needed+=$INTEROP$ACCEPTANCE ;; # includes Patroni's dependencies
        cdc) needed+=$CDC ;;
        notifications) needed+=$NOTIFICATIONS ;;
        zookeeper) needed+=$ZOOKEEPER$INTEROP ;;
        image) needed+=$IMAGE ;;
        package) needed+=$IMAGE$PACKAGE ;;
        monitoring) needed+=$MONITORING ;;
        upgrade) needed+=$UPGRADE ;;
        ui) needed+=$UI ;;
        dumps) needed+=$DUMPS ;;
        docs) needed=$DOCS ;;
        stack) needed=$STACK_ROOT ;;
        kube) needed+=$IMAGE$KUBE ;;
        '') ;;
        *) echo "$0: unknown group of packages: $1" >&2 && exit 2 ;;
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
        local system
        system=$(. /etc/os-release 2>/dev/null && echo "${ID:-}" || true)
        if [ "$system" != debian ] && [ "$system" != ubuntu ]; then
            echo 'Packages are installed automatically only on Debian and Ubuntu. Install the equivalents of:' >&2
            for package in "${missing[@]}"; do
                report "$package" "$(awk -F '|' -v p="$package" '$1 == p {print $3; exit}' <<<"$needed")" >&2
            done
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
