#!/usr/bin/env bash
# Installs the PostgreSQL versions for `make versions` into a cache, and prints the cache directory, which contains
# <major>/bin for each version.
#
#     tools/postgres.sh [MAJOR | MAJOR.MINOR]...
#
# The default is all supported versions. Version 15 is the system package, and the others come from conda-forge.
# An exact version goes to minor/<major>.<minor>/bin.
set -euo pipefail

cache=${PGHA_POSTGRES_CACHE:-/var/cache/pgha-postgres}

[ $# -gt 0 ] || set -- 14 15 16 17 18
for major; do
    dir=$cache/$major
    [[ $major != *.* ]] || dir=$cache/minor/$major
    [ ! -e "$dir/bin/pg_rewind" ] || continue
    rm -rf "$dir"
    mkdir -p "$cache"
    case $major in
        15)
            "$(dirname "$0")/deps.sh" >&2
            mkdir "$dir"
            ln -s /usr/lib/postgresql/15/bin "$dir/bin"
            ;;
        14 | 16 | 17 | 18 | 1[4-8].[0-9]*)
            if ! command -v micromamba >/dev/null; then
                echo "$0: PostgreSQL $major comes from conda-forge: install micromamba (https://mamba.readthedocs.io) and run this again" >&2
                exit 1
            fi
            echo "downloading PostgreSQL $major" >&2
            # Use a separate root and ignore the user's settings, because other channels provide different builds.
            micromamba create --yes --quiet --no-rc --root-prefix "$cache/packages" --prefix "$dir" \
                --override-channels --channel conda-forge "postgresql=$major" >&2
            ;;
        *) echo "$0: unsupported PostgreSQL version: $major" >&2 && exit 2 ;;
    esac
done
echo "$cache"
