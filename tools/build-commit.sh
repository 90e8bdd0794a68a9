#!/usr/bin/env bash
# Builds the programs of another commit, or its Debian package as version 0.0.1, for tests of upgrades.
#
#     tools/build-commit.sh COMMIT DIRECTORY [deb]
set -euo pipefail

[[ $# -eq 2 || ${3:-} == deb ]] || { echo "usage: $0 COMMIT DIRECTORY [deb]" >&2 && exit 2; }
out=$(realpath -m "$2")
git rev-parse --quiet --verify "$1^{commit}" >/dev/null ||
    { echo "could not find commit $1: in a shallow clone, run git fetch --unshallow" >&2 && exit 2; }
sources=$(mktemp -d)
trap 'rm -rf "$sources"' EXIT
git archive "$1" | tar -x -C "$sources"
cd "$sources"
if [ $# -eq 3 ]; then
    VERSION=0.0.1 ARCHES=$(go env GOHOSTARCH) FORMATS=deb tools/dist.sh "$out"
    exit
fi
go build -o "$out/" ./cmd/pgha-agent ./cmd/pgha-fencer ./cmd/pghactl
go build -C cmd/pgha-dump -tags disable_grpc_modules -o "$out/" .
[ ! -d cmd/pgha-module ] || cmd/pgha-module/build.sh "$out/pgha.so"
