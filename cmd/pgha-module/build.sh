#!/bin/sh
# Compiles the PostgreSQL module, for this machine or for the architecture amd64 or arm64.
#
#     [CFLAGS=...] cmd/pgha-module/build.sh FILE [ARCH]
set -eu

case ${2:-} in
    '') machine=$(uname -m) ;;
    amd64) machine=x86_64 ;;
    arm64) machine=aarch64 ;;
    *) echo "$0: unknown architecture \"$2\": use amd64 or arm64" >&2 && exit 2 ;;
esac
compiler=gcc packages='gcc libc6-dev'
if [ "$machine" != "$(uname -m)" ]; then
    compiler=$machine-linux-gnu-gcc packages="gcc-$(echo "$machine" | tr _ -)-linux-gnu libc6-dev-$2-cross"
fi
if ! command -v "$compiler" >/dev/null; then
    printf '%s\n' "could not build $1: $compiler is missing" "hint: apt install $packages" >&2
    exit 1
fi

# Without -nostdlib, the file would require the C library of this machine, in its version. It uses the server's instead.
# shellcheck disable=SC2086
"$compiler" -std=gnu11 -O2 -Wall -Wextra -fPIC -fno-stack-protector -U_FORTIFY_SOURCE -shared -nostdlib -s \
    -Wl,-z,relro,-z,now,-z,noexecstack,--build-id ${CFLAGS:-} -o "$1.new" "$(dirname "$0")/pgha.c"
mv "$1.new" "$1" # a running server may have mapped the old file
