#!/usr/bin/env bash
# Prints the version of the working tree. Programs, packages and the image all use it.
#
#     0.1.0                    the commit with the tag v0.1.0
#     0.1.0+5.g1a2b3c4         five commits after that tag
#     0.1.0-dev.812+g1a2b3c4   the 812th commit, before the first tag
#
# Uncommitted changes add "dirty". dpkg and rpm sort all of these in the order of the commits.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! commit=$(git rev-parse --short=7 HEAD 2>/dev/null); then
    echo 0.1.0-dev
    exit
fi
if tag=$(git describe --tags --match 'v[0-9]*' --abbrev=0 2>/dev/null); then
    version=${tag#v} metadata=
    count=$(git rev-list --count "$tag..HEAD")
    [ "$count" -eq 0 ] || metadata=$count.g$commit
else
    version=0.1.0-dev.$(git rev-list --count HEAD) metadata=g$commit
fi
git diff --quiet HEAD || metadata=${metadata:-0}.dirty
echo "$version${metadata:++$metadata}"
