#!/usr/bin/env bash
# Runs a command that builds an image or a package. In a gate, it does nothing if the last build had the same sources.
#
#     once.sh NAME COMMAND [ARG...]
set -euo pipefail

stamp=$(dirname "$0")/../dist/built/$1
shift
inputs="${PGHA_GATE:-} ${STACK:-} ${PG:-}"
[[ -z ${PGHA_GATE:-} || ! -e $stamp || $(<"$stamp") != "$inputs" ]] || exit 0
rm -f "$stamp"
"$@"
mkdir -p "${stamp%/*}"
echo "$inputs" >"$stamp"
