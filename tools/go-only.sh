#!/usr/bin/env bash
# Runs a command as it would run on a contributor's machine: as the user nobody, in a read-only checkout, with only Go
# and basic tools in the PATH, and with PostgreSQL hidden. It needs root, and reuses the caller's Go caches.
#
#     tools/go-only.sh COMMAND [ARG...]
set -euo pipefail
cd "$(dirname "$0")/.."

readonly BASIC_TOOLS='awk basename bash cat chmod cp cut date df dirname echo env false find flock git grep head id ln ls
    make mkdir mktemp mv nice paste realpath rm sed setsid sh sha256sum sleep sort tail tee test touch tr true uname wc xargs'

if [ "${1:-}" != --inside ]; then
    go mod download
    tmp=$(mktemp -d -p /tmp)
    trap 'rmdir "$tmp"' EXIT
    unshare --mount tools/go-only.sh --inside "$tmp" "$@"
    exit
fi
tmp=$2
shift 2

mount -t tmpfs -o mode=755 tmpfs "$tmp"
mkdir "$tmp"/{bin,home,src,goroot,modules,cache,upper,work}
mount --bind -o ro . "$tmp/src"
mount --bind -o ro "$(go env GOROOT)" "$tmp/goroot"
mount --bind -o ro "$(go env GOMODCACHE)" "$tmp/modules"
mount -t overlay -o "lowerdir=$(go env GOCACHE),upperdir=$tmp/upper,workdir=$tmp/work" overlay "$tmp/cache"
find "$tmp/home" "$tmp/cache" -maxdepth 1 -type d -exec chown nobody {} +
for tool in $BASIC_TOOLS; do
    ln -s "$(type -P "$tool")" "$tmp/bin/"
done
for dir in /usr/lib/postgresql /usr/sbin /usr/local/sbin; do
    [ ! -d "$dir" ] || mount -t tmpfs -o ro tmpfs "$dir"
done
cd "$tmp/src"
exec setpriv --reuid=nobody --regid=nogroup --clear-groups env -i HOME="$tmp/home" PATH="$tmp/goroot/bin:$tmp/bin" \
    GOCACHE="$tmp/cache" GOMODCACHE="$tmp/modules" GOPROXY=off "$@"
