#!/usr/bin/env bash
# Runs a command with the programs of another Debian release. `make TARGET STACK=NAME` calls this script.
#
#     tools/stack.sh NAME COMMAND [ARG...]   runs the command as root in a cached root file system of that release
#     tools/stack.sh --base NAME             prints the path of a tar archive of the release's minimal system
#     tools/stack.sh --remove NAME           removes the root, so that the next command starts on a fresh system
#
# NAME is bookworm (Debian 12), trixie (Debian 13) or testing, which can also install packages from experimental.
#
# The command shares the network, the processes, /tmp, the checkout, Go and the user's cache directory with the host.
# Packages that it installs stay in the root.
set -euo pipefail

readonly CACHE=${PGHA_STACK_CACHE:-/var/cache/pgha-stacks}
readonly TOOLS=$(cd "$(dirname "$0")" && pwd)
# These programs are not in Debian. The root gets the host's, if it has them.
readonly HOST_PROGRAMS='micromamba wal-g'

fail() { echo "$0: $*" >&2 && exit 2; }

build_base() {
    local new=$root.new
    "$TOOLS/deps.sh" stack
    echo "building a minimal Debian $name in $CACHE; this takes a minute or two"
    rm -rf --one-file-system "$new"
    # In its own mount namespace, debootstrap cannot leave mounts behind.
    unshare --mount debootstrap --variant=minbase --include=ca-certificates "$name" "$new" >"$root.log" ||
        fail "could not build Debian $name: see $root.log"
    rm -f "$new"/var/cache/apt/archives/*.deb
    if [ "$name" = testing ]; then
        sed -i 'p; s/ testing / experimental /' "$new/etc/apt/sources.list"
    fi
    # The root reaches the package mirrors as the host does, through the same proxy and with the same certificates.
    if command -v apt-config >/dev/null; then
        apt-config dump | grep -E '^Acquire::(Check-|https?::Proxy)' >"$new/etc/apt/apt.conf.d/99host" || true
    fi
    if [ -e /etc/ssl/certs/ca-certificates.crt ]; then
        cp -L /etc/ssl/certs/ca-certificates.crt "$new/usr/local/share/ca-certificates/host.crt"
        cp -L /etc/ssl/certs/ca-certificates.crt "$new/etc/ssl/certs/"
    fi
    tar -C "$new" --one-file-system -cf "$root.tar.new" .
    mv "$root.tar.new" "$root.tar"
    rm -rf --one-file-system "$new"
}

build_root() {
    rm -rf --one-file-system "$root.new"
    mkdir "$root.new"
    tar -C "$root.new" -xf "$root.tar"
    # The root is a cache, so dpkg need not wait for the disk.
    echo force-unsafe-io >"$root.new/etc/dpkg/dpkg.cfg.d/unsafe-io"
    printf '#!/bin/sh\nexit 101\n' >"$root.new/usr/sbin/policy-rc.d" # packages start no services
    chmod 755 "$root.new/usr/sbin/policy-rc.d"
    mv "$root.new" "$root"
}

copy_from_host() { # FILE PATH
    cmp -s "$1" "$root$2" || { cp -L "$1" "$root$2.new" && mv "$root$2.new" "$root$2"; }
}

# Unlike chroot, pivot_root also holds for a process that enters the mount namespace later.
enter() { # COMMAND...
    local goroot gocache gomodcache
    { read -r goroot && read -r gocache && read -r gomodcache; } < <(go env GOROOT GOCACHE GOMODCACHE) ||
        fail 'could not find Go: install it from go.dev'
    local shared=(/proc /sys /dev /tmp "${XDG_CACHE_HOME:-$HOME/.cache}" "$gocache" "$gomodcache" "$goroot" "$(dirname "$TOOLS")")
    local git
    git=$(git -C "$TOOLS" rev-parse --path-format=absolute --git-common-dir 2>/dev/null) && shared+=("$git")
    [ -z "${PATRONI_REPO:-}" ] || shared+=("$PATRONI_REPO")
    mkdir -p "${shared[@]}"
    export PGHA_STACK=$name GOCACHE=$gocache GOMODCACHE=$gomodcache
    PATH=$goroot/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin exec unshare --mount bash -ec '
        root=$1 dir=$PWD
        mount --bind "$root" "$root"
        while shift && [ "$1" != -- ]; do
            mkdir -p "$root$1"
            mount --rbind "$1" "$root$1"
        done
        shift
        mount -t tmpfs -o mode=755 tmpfs "$root/run"
        mkdir -m 1777 "$root/run/lock" "$root/run/postgresql"
        cd "$root"
        pivot_root . mnt
        hash -r
        umount --lazy /mnt
        cd "$dir"
        if ! command -v make >/dev/null; then
            (apt-get update && apt-get install -y --no-install-recommends make) </dev/null >/dev/null
        fi
        exec "$@"' stack "$root" "${shared[@]}" -- "$@"
}

mode=run
case ${1:-} in --base | --remove) mode=${1#--} && shift ;; esac
name=${1:-}
case $name in
    bookworm | trixie | testing) shift ;;
    *) fail "unknown STACK \"$name\": use bookworm (Debian 12), trixie (Debian 13) or testing" ;;
esac
[ "$(id -u)" -eq 0 ] || fail "STACK=$name needs root"
[ "$mode" != run ] || [ $# -gt 0 ] || fail "usage: $0 NAME COMMAND [ARG...]"
root=$CACHE/$name

mkdir -p "$CACHE"
exec {lock}>"$root.lock"
flock "$lock"
if [ "$mode" = remove ]; then
    exec rm -rf --one-file-system "$root" "$root.tar"
fi
[ -e "$root.tar" ] || build_base >&2
if [ "$mode" = base ]; then
    exec echo "$root.tar"
fi
[ -d "$root" ] || build_root
copy_from_host /etc/hosts /etc/hosts
copy_from_host /etc/resolv.conf /etc/resolv.conf
for program in $HOST_PROGRAMS; do
    if found=$(command -v "$program"); then
        copy_from_host "$found" "/usr/local/bin/$program"
    else
        rm -f "$root/usr/local/bin/$program"
    fi
done
exec {lock}>&-
enter "$@"
