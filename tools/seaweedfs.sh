#!/usr/bin/env bash
# Prints the path of weed, the S3 server for `make backups` and `make kube`. Unless it is in PATH, it is installed from
# conda-forge into a cache.
set -euo pipefail

command -v weed && exit
cache=${PGHA_SEAWEEDFS_CACHE:-/var/cache/pgha-seaweedfs}
if [ ! -x "$cache/env/bin/weed" ]; then
    if ! command -v micromamba >/dev/null; then
        echo "$0: SeaweedFS comes from conda-forge: install micromamba (https://mamba.readthedocs.io) and run this again" >&2
        exit 1
    fi
    echo 'downloading SeaweedFS' >&2
    rm -rf "$cache/env"
    micromamba create --yes --quiet --no-rc --root-prefix "$cache/packages" --prefix "$cache/env" \
        --override-channels --channel conda-forge seaweedfs=4.18 >&2
fi
echo "$cache/env/bin/weed"
