# The .deb and .rpm packages. tools/dist.sh runs nFPM in a directory with the same contents as the .tar.gz archive.
name: pgha
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: database
priority: optional
maintainer: The pgha authors
license: Apache-2.0
description: |-
  High availability and automatic failover for PostgreSQL
  pgha runs next to each PostgreSQL server, elects the primary through a consensus
  store and fences a primary that loses its lease. It is compatible with the
  configuration, REST API and commands of Patroni.
# PostgreSQL is not a dependency: any supported version from any source works.
# "pgha-agent init" requires HAProxy, but an agent with a configuration from Patroni does not.
recommends: [haproxy, pgbackrest]
suggests: [keepalived, pgbouncer]

scripts:
  postinstall: ../package/postinstall.sh
  preremove: ../package/preremove.sh
  postremove: ../package/postremove.sh

contents:
  - {src: bin/pgha-agent, dst: /usr/bin/pgha-agent}
  - {src: bin/pgha-fencer, dst: /usr/bin/pgha-fencer}
  - {src: bin/pghactl, dst: /usr/bin/pghactl}
  - {src: pghactl, dst: /usr/bin/kubectl-pgha, type: symlink}
  - {src: pghactl, dst: /usr/bin/kubectl_complete-pgha, type: symlink}
  - {src: bin/pgha-dump, dst: /usr/bin/pgha-dump}
  - {src: systemd/*.service, dst: /usr/lib/systemd/system/}
  - {src: systemd/*.socket, dst: /usr/lib/systemd/system/}
  - {src: systemd/pgha.sysusers, dst: /usr/lib/sysusers.d/pgha.conf}
  # The package owns no file in /etc/pgha and nothing in /var/lib, so a purge cannot delete passwords or data.
  - {dst: /etc/pgha, type: dir}
  - {src: man/*.1.gz, dst: /usr/share/man/man1/}
  - {dst: /usr/share/doc/pgha, type: dir}
  - {dst: /usr/share/doc/pgha/examples, type: dir}
  - {src: examples/*, dst: /usr/share/doc/pgha/examples/}
  - {dst: /usr/share/pgha, type: dir}
  - {src: prometheus, dst: /usr/share/pgha/prometheus, type: tree}
  - {src: grafana, dst: /usr/share/pgha/grafana, type: tree}
  - {src: "*.md", dst: /usr/share/doc/pgha/}
  - {src: THIRD_PARTY_LICENSES, dst: /usr/share/doc/pgha/THIRD_PARTY_LICENSES}
  - {src: LICENSE, dst: /usr/share/doc/pgha/copyright}
  - {src: completions/pgha-agent.bash, dst: /usr/share/bash-completion/completions/pgha-agent}
  - {src: completions/pghactl.bash, dst: /usr/share/bash-completion/completions/pghactl}
  - {src: completions/*.fish, dst: /usr/share/fish/vendor_completions.d/}
  - {src: completions/pgha-agent.zsh, dst: /usr/share/zsh/vendor-completions/_pgha-agent, packager: deb}
  - {src: completions/pghactl.zsh, dst: /usr/share/zsh/vendor-completions/_pghactl, packager: deb}
  - {src: completions/pgha-agent.zsh, dst: /usr/share/zsh/site-functions/_pgha-agent, packager: rpm}
  - {src: completions/pghactl.zsh, dst: /usr/share/zsh/site-functions/_pghactl, packager: rpm}
