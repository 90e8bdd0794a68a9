#!/usr/bin/env bash
# Runs a command as root in a clone of the checkout on Debian 12, which is the platform that the tests set up.
#
# The container is privileged, because the tests create namespaces, firewall rules and containers. Its caches are on a
# volume, because podman cannot use overlayfs on top of overlayfs.
set -euo pipefail

# Some tests install programs from conda-forge, for which they use the host's micromamba.
volumes=(--volume /root/.cache --volume /tmp)
if micromamba=$(command -v micromamba); then
    volumes+=(--volume "$micromamba:/usr/local/bin/micromamba:ro")
fi

exec docker run --rm --init --privileged --shm-size 2g "${volumes[@]}" \
    --volume "$PWD:/checkout:ro" golang:1.26-bookworm bash -ec '
        git config --global --add safe.directory "*"
        git clone --quiet /checkout /src
        cd /src
        exec "$@"' bash "$@"
