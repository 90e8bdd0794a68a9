#!/usr/bin/env bash
# Prints the directory that contains azurite-blob, Microsoft's emulator of Azure Blob Storage. Unless the program is in
# PATH, it is installed into a cache with npm.
set -euo pipefail

readonly VERSION=3.37.0
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/pgha-azurite-$VERSION

if found=$(command -v azurite-blob); then
    exec dirname "$found"
fi
if [ ! -e "$CACHE/node_modules/.bin/azurite-blob" ]; then
    if ! command -v npm >/dev/null; then
        echo "$0: azurite comes from npm: install Node.js 20 or later and run this again" >&2
        exit 1
    fi
    echo "downloading azurite $VERSION" >&2
    mkdir -p "$CACHE"
    npm install --prefix "$CACHE" --ignore-scripts --no-audit --no-fund --loglevel error "azurite@$VERSION" >&2
fi
echo "$CACHE/node_modules/.bin"
