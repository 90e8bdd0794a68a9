#!/bin/sh
# Stops and disables the services before the package is removed. It does nothing during an upgrade.
set -e

# dpkg passes "remove"; rpm passes the number of versions that will remain installed.
case $1 in
    remove | 0) ;;
    *) exit 0 ;;
esac

if command -v systemctl >/dev/null; then
    systemctl disable pgha-agent.service pgha-etcd.service pgha-pooler.service pgha-pooler-read.service \
        pgha-proxy.service pgha-vip.service || true
fi
[ -d /run/systemd/system ] || exit 0

# This shuts PostgreSQL down cleanly. On the primary, another member takes over.
systemctl stop pgha-agent.service || true
systemctl stop pgha-token.socket pgha-migration.service || true
systemctl stop pgha-vip.service pgha-pooler.service pgha-pooler-read.service pgha-proxy.service || true

# An etcd member delays its stop for as long as the others need it for their majority. The package manager must neither
# wait indefinitely nor override that.
if ! timeout 30 systemctl stop pgha-etcd.service; then
    echo 'pgha: the etcd member keeps running, because the other members need it for their majority.' >&2
    echo 'pgha: without its unit, systemd kills it within three minutes, so start another member now.' >&2
    echo 'pgha: to stop it anyway, use "systemctl kill --signal=INT pgha-etcd".' >&2
fi
