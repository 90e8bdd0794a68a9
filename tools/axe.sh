#!/usr/bin/env bash
# Prints the path of axe-core, the accessibility checker that the browser tests run. It is downloaded into a cache with npm.
set -euo pipefail

readonly VERSION=4.14.1
readonly SHA256=e6b0ce02b84d892e2e33e403485e7f3d6c29e2be6df65daf44d89ba564139745
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/pgha-axe-$VERSION

if [ ! -e "$CACHE/package/axe.min.js" ]; then
    echo "downloading axe-core $VERSION" >&2
    mkdir -p "$CACHE"
    cd "$CACHE"
    npm pack --ignore-scripts --loglevel error "axe-core@$VERSION" >/dev/null
    sha256sum --check --quiet <<<"$SHA256  axe-core-$VERSION.tgz" >&2
    tar -xzf "axe-core-$VERSION.tgz" package/axe.min.js
fi
echo "$CACHE/package/axe.min.js"
