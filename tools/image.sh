#!/usr/bin/env bash
# Builds container images with podman.
#
#     tools/image.sh        builds the image "pgha" from deploy/docker/Dockerfile; PG_MAJOR selects PostgreSQL
#                           (here 15 by default, which Debian has), and WITH_DUMP=no leaves out pgha-dump
#     tools/image.sh host   builds the image "pgha-test-host" for the package test
#     tools/image.sh major  builds "pgha:major" for the upgrade test on Kubernetes: "pgha" with PostgreSQL 18 added
#     tools/image.sh env    prints the variables with which podman finds these images
#
# The base images are built once from Debian's packages and cached outside the repository, so no registry, account or
# pull limit is involved. Podman uses separate storage, which leaves the user's images and containers untouched.
set -euo pipefail

readonly CACHE=${PGHA_IMAGE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/pgha-image}
readonly DEBIAN=docker.io/library/debian:bookworm-slim GO=docker.io/library/golang:1.26-bookworm HAPROXY=docker.io/library/haproxy:2.6
export CONTAINERS_CONF=$CACHE/containers.conf CONTAINERS_STORAGE_CONF=$CACHE/storage.conf

# These settings work as root on any machine, even without systemd or the right to raise resource limits.
settings() {
    mkdir -p "$CACHE"
    cat >"$CONTAINERS_CONF" <<'EOF'
[containers]
default_ulimits = ["nofile=20000:20000", "nproc=30000:30000"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
EOF
    cat >"$CONTAINERS_STORAGE_CONF" <<EOF
[storage]
driver = "overlay"
graphroot = "$CACHE/storage"
runroot = "/run/pgha-image"
EOF
}

# By default all containers together get the CPU share of a single process, which starves them on a busy machine.
raise_cpu_share() {
    local cpu=/sys/fs/cgroup/cpu/libpod_parent
    if [ -w /sys/fs/cgroup/cpu/cpu.shares ]; then
        mkdir -p $cpu && echo 12288 >$cpu/cpu.shares
    fi
}

# debootstrap runs in a separate mount namespace, so that it cannot leave mounts behind.
debian() {
    podman image exists $DEBIAN && [ -d "$CACHE/debian" ] && return
    rm -rf "$CACHE/debian.new"
    unshare --mount debootstrap --variant=minbase --include=ca-certificates bookworm "$CACHE/debian.new"
    rm -rf "$CACHE/debian" "$CACHE/debian.new/var/cache/apt/archives"/*.deb
    mv "$CACHE/debian.new" "$CACHE/debian"
    # The host's CA bundle includes the certificate of any proxy between this machine and the package mirrors.
    cp -L /etc/ssl/certs/ca-certificates.crt "$CACHE/debian/etc/ssl/certs/"
    tar -C "$CACHE/debian" --one-file-system -c . | podman import -q - $DEBIAN
}

go_image() {
    podman image exists $GO && return
    local root
    root=$(go env GOROOT)
    tar --one-file-system -c -C "$CACHE/debian" . -C / --transform "s,^${root#/},usr/local/go," "${root#/}" |
        podman import -q --change 'ENV PATH=/usr/local/go/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' - $GO
}

haproxy() {
    podman image exists $HAPROXY && return
    podman build -q --network=host -t $HAPROXY - <<EOF
FROM $DEBIAN
RUN apt-get update && apt-get install -y --no-install-recommends haproxy && rm -rf /var/lib/apt/lists/*
USER haproxy
STOPSIGNAL SIGUSR1
CMD ["haproxy", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]
EOF
}

if [ "${1:-}" = env ]; then
    echo "export CONTAINERS_CONF=$CONTAINERS_CONF CONTAINERS_STORAGE_CONF=$CONTAINERS_STORAGE_CONF"
    exit
fi
cd "$(dirname "$0")/.."
settings
raise_cpu_share
debian
if [ "${1:-}" = host ]; then
    exec podman build --network=host -t pgha-test-host test/packaging
fi
if [ "${1:-}" = major ]; then
    prefix=$(tools/postgres.sh 18)/18
    exec podman build --network=host --build-arg PG_MAJOR=18 --build-arg "PREFIX=$prefix" \
        -f deploy/helm/testdata/kube/Dockerfile -t pgha:major "$prefix"
fi
go_image
haproxy
# Share the host's Go caches, so that nothing is downloaded or compiled twice.
podman build --network=host --volume "$(go env GOMODCACHE):/root/go/pkg/mod" --volume "$(go env GOCACHE):/root/.cache/go-build" \
    --build-arg "VERSION=$(tools/version.sh)" --build-arg "PG_MAJOR=${PG_MAJOR:-15}" \
    ${WITH_DUMP:+--build-arg "WITH_DUMP=$WITH_DUMP"} \
    -f deploy/docker/Dockerfile -t pgha .
