#!/usr/bin/env bash
# Prints one line with the versions of the programs that the tests use on this system.
set -euo pipefail

version() { # NAME COMMAND...
    command -v "$2" >/dev/null || return 0
    printf '%s %s\n' "$1" "$("${@:2}" 2>&1 | grep -oE '[0-9]+(\.[0-9]+|rc[0-9]+|beta[0-9]+)+' | sed -n 1p)"
}

{
    version PostgreSQL "$("$(dirname "$0")/postgres.sh")/postgres" --version
    version pgBackRest pgbackrest version
    version PgBouncer pgbouncer --version
    version HAProxy haproxy -v
    version etcd etcd --version
    version Patroni patroni --version
    version WAL-G wal-g --version
} | paste -sd , | sed 's/,/, /g'
