#!/usr/bin/env bash
# Prints the directory with the programs of each given PostgreSQL version.
#
#     tools/postgres.sh [--install] [MAJOR | MAJOR.MINOR]...
#
# Without a version, it prints $PGHA_PG_BIN, or the system's version: that of Debian's package "postgresql", or else the
# newest one that is installed.
#
# --install adds missing versions, but only in the root of a STACK, because pgha and Debian's tools would find them on
# the host. A version comes from Debian if the release has it, and otherwise from conda-forge.
set -euo pipefail

fail() { echo "$0: $*" >&2 && exit 1; }

system_version() {
    local major
    major=$(dpkg-query -Wf '${Version}' postgresql 2>/dev/null | grep -o '^[0-9]*') || true
    local found
    found=$(compgen -G "/usr/lib/postgresql/${major:-*}/bin/initdb" || compgen -G '/usr/pgsql-*/bin/initdb' ||
        command -v initdb) || fail 'could not find PostgreSQL: run make deps, or set PGHA_PG_BIN to the directory of initdb'
    dirname "$(sort -V <<<"$found" | tail -n 1)"
}

install() { # VERSION DIRECTORY
    echo "installing PostgreSQL $1"
    if apt-cache show "postgresql-$1" 2>/dev/null | grep '^Version:' >/dev/null; then
        # A version that only experimental has needs the libpq from there.
        local release=()
        apt-cache madison "postgresql-$1" | grep -v experimental >/dev/null || release=(--target-release experimental)
        DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${release[@]}" "postgresql-$1" </dev/null
        return
    fi
    command -v micromamba >/dev/null ||
        fail "Debian $PGHA_STACK has no PostgreSQL $1: install micromamba to get it from conda-forge, or choose another STACK"
    rm -rf "$2"
    # Ignore the user's settings, because other channels provide different builds.
    micromamba create --yes --quiet --no-rc --root-prefix /var/cache/pgha-conda --prefix "$2" \
        --override-channels --channel conda-forge "postgresql=$1"
}

may_install=no
if [ "${1:-}" = --install ]; then
    shift
    if [ -n "${PGHA_STACK:-}" ]; then
        may_install=yes
        "$(dirname "$0")/deps.sh" | { grep -v ' present$\|^=== ' || true; } >&2
        exec {lock}>/var/cache/pgha-deps.lock
        flock "$lock"
    fi
fi
if [ $# -eq 0 ]; then
    [ -z "${PGHA_PG_BIN:-}" ] || exec echo "$PGHA_PG_BIN"
    system_version
    exit
fi
for version; do
    case $version in
        1[4-9]) dir=/usr/lib/postgresql/$version ;;
        1[4-9].[0-9]*) dir=/opt/postgresql-$version ;;
        *) fail "unsupported PostgreSQL version \"$version\": use 14 to 19" ;;
    esac
    if [ ! -e "$dir/bin/pg_rewind" ]; then
        [ "$may_install" = yes ] || fail "PostgreSQL $version is not installed in $dir: add STACK=testing to get it in a separate root"
        install "$version" "$dir" >&2
    fi
    echo "$dir/bin"
done
