#!/bin/sh
# Runs after a removal, purge or upgrade. It never deletes the configuration or any data.
set -e

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
[ "$1" != purge ] || rm -rf /var/lib/pgha-proxy # only a cache of addresses
if [ "$1" = purge ] && [ -e /etc/pgha/pgha.yml ]; then
    echo 'pgha: the configuration in /etc/pgha and all data directories were kept.'
fi
