#!/bin/sh
# Runs after an installation or upgrade, for both dpkg and rpm. It never enables a unit or starts a stopped one.
set -e

if command -v systemd-sysusers >/dev/null; then
    systemd-sysusers pgha.conf || echo 'pgha: could not create the users pgha-pooler and pgha-vip.' >&2
fi

[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true
user=$(systemctl show --property=User --value pgha-agent.service) || true
[ -n "$user" ] && [ "$user" != root ] || user=postgres

# The variables of the unit can complete the file, and only systemd reads them as the unit does.
validate() {
    systemd-run --quiet --collect --unit=pgha-validate --service-type=oneshot \
        --property="Environment=$(systemctl show --property=Environment --value pgha-agent.service)" \
        --property=EnvironmentFile=-/etc/pgha/pgha.env \
        /usr/bin/pgha-agent --user "$user" --validate-config /etc/pgha/pgha.yml
}

if ! systemctl is-active --quiet pgha-agent.service; then
    [ -e /etc/pgha/pgha.yml ] || echo 'pgha: to configure this host, run "pgha-agent init".'
elif [ "$(systemctl --version | awk 'NR == 1 { print $2 + 0 }')" -lt 244 ]; then
    # These versions ignore RestartKillSignal, so a restart would stop PostgreSQL.
    echo 'pgha: to run the new agent, use "systemctl kill --kill-who=main --signal=USR1 pgha-agent".'
elif ! validate; then
    echo 'pgha: the old agent keeps running, because the new one refuses the configuration: see' \
        '"journalctl -u pgha-validate". Correct it, then use "systemctl restart pgha-agent".' >&2
elif [ -x /usr/sbin/policy-rc.d ] && ! /usr/sbin/policy-rc.d pgha-agent restart; then
    echo 'pgha: policy-rc.d forbids a restart; to run the new agent, use "systemctl restart pgha-agent".'
else
    systemctl try-restart --no-block pgha-backup.service || true # a running backup is repeated
    # PostgreSQL and the fencer keep running, and a leader keeps its lease.
    systemctl try-restart pgha-agent.service || echo 'pgha: could not restart the agent; see "journalctl -u pgha-agent".' >&2
fi

# etcd is not restarted here, because several hosts may be upgraded at the same time.
if systemctl is-active --quiet pgha-etcd.service; then
    echo 'pgha: to run the new etcd, use "systemctl restart pgha-etcd" on one host at a time.'
fi

# A restart of the proxy or the pooler disconnects its clients.
if systemctl is-active --quiet pgha-proxy.service pgha-pooler.service; then
    echo 'pgha: to run the new proxy and pooler, use "systemctl try-restart pgha-proxy pgha-pooler pgha-pooler-read"' \
        'when its clients can reconnect.'
fi
