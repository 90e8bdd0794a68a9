#!/usr/bin/env bash
# Prints the path of ntfy, the notification server for `make notifications`. Unless it is in PATH, it is installed from conda-forge into
# a cache.
set -euo pipefail

command -v ntfy && exit
cache=${PGHA_NTFY_CACHE:-/var/cache/pgha-ntfy}
if [ ! -x "$cache/env/bin/ntfy" ]; then
    if ! command -v micromamba >/dev/null; then
        echo "$0: ntfy comes from conda-forge: install micromamba (https://mamba.readthedocs.io) and run this again" >&2
        exit 1
    fi
    echo 'downloading ntfy' >&2
    rm -rf "$cache/env"
    micromamba create --yes --quiet --no-rc --root-prefix "$cache/packages" --prefix "$cache/env" \
        --override-channels --channel conda-forge ntfy=2.21 >&2
fi
echo "$cache/env/bin/ntfy"
