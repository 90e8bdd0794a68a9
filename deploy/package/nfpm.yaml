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
  pgha runs next to each PostgreSQL server, elects the primary through a
  consensus store and fences a primary that loses its lease. It is compatible
  with the configuration, REST API and commands of Patroni.
# PostgreSQL is not a dependency: any supported version from any source works.
# "pgha-agent init" requires HAProxy, but an agent with a configuration from Patroni does not.
# Without D-Bus, the agent cannot query systemd about the other services.
recommends: [dbus, haproxy, pgbackrest]
suggests: [keepalived, pgbouncer]
rpm:
  group: Applications/Databases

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
  - {dst: /usr/lib/pgha, type: dir}
  - {src: bin/pgha.so, dst: /usr/lib/pgha/pgha.so}
  - {src: systemd/*.service, dst: /usr/lib/systemd/system/}
  - {src: systemd/*.socket, dst: /usr/lib/systemd/system/}
  - {src: systemd/*.target, dst: /usr/lib/systemd/system/}
  - {dst: /usr/lib/systemd/system/patroni.service.d, type: dir}
  - {src: systemd/pgha-patroni.conf, dst: /usr/lib/systemd/system/patroni.service.d/pgha-patroni.conf}
  - {src: systemd/pgha.sysusers, dst: /usr/lib/sysusers.d/pgha.conf}
  # The package owns no file in /etc/pgha and nothing in /var/lib, so a purge cannot delete passwords or data.
  - {dst: /etc/pgha, type: dir}
  - {dst: /usr/share/doc/pgha, type: dir}
  - {dst: /usr/share/doc/pgha/examples, type: dir}
  - {src: docs, dst: /usr/share/doc/pgha/docs, type: tree}
  - {dst: /usr/share/pgha, type: dir}
  - {src: prometheus, dst: /usr/share/pgha/prometheus, type: tree}
  - {src: grafana, dst: /usr/share/pgha/grafana, type: tree}
  - {src: man/*.1.gz, dst: /usr/share/man/man1/, packager: deb}
  - {src: examples/*, dst: /usr/share/doc/pgha/examples/, packager: deb}
  - {src: "*.md", dst: /usr/share/doc/pgha/, packager: deb}
  - {src: THIRD_PARTY_LICENSES, dst: /usr/share/doc/pgha/THIRD_PARTY_LICENSES, packager: deb}
  - {src: LICENSE, dst: /usr/share/doc/pgha/copyright, packager: deb}
  # The same files for rpm, which marks them. nFPM accepts no patterns with these types.
  - {src: man/pgha-agent.1.gz, dst: /usr/share/man/man1/pgha-agent.1.gz, type: doc, packager: rpm}
  - {src: man/pghactl.1.gz, dst: /usr/share/man/man1/pghactl.1.gz, type: doc, packager: rpm}
  - {src: examples/a.yml, dst: /usr/share/doc/pgha/examples/a.yml, type: doc, packager: rpm}
  - {src: examples/b.yml, dst: /usr/share/doc/pgha/examples/b.yml, type: doc, packager: rpm}
  - {src: examples/c.yml, dst: /usr/share/doc/pgha/examples/c.yml, type: doc, packager: rpm}
  - {src: examples/declaration.yml, dst: /usr/share/doc/pgha/examples/declaration.yml, type: doc, packager: rpm}
  - {src: examples/haproxy.cfg, dst: /usr/share/doc/pgha/examples/haproxy.cfg, type: doc, packager: rpm}
  - {src: examples/pgha.lua, dst: /usr/share/doc/pgha/examples/pgha.lua, type: doc, packager: rpm}
  - {src: CHANGELOG.md, dst: /usr/share/doc/pgha/CHANGELOG.md, type: doc, packager: rpm}
  - {src: README.md, dst: /usr/share/doc/pgha/README.md, type: doc, packager: rpm}
  - {src: THIRD_PARTY_LICENSES, dst: /usr/share/licenses/pgha/THIRD_PARTY_LICENSES, type: license, packager: rpm}
  - {src: LICENSE, dst: /usr/share/licenses/pgha/LICENSE, type: license, packager: rpm}
  - {dst: /usr/share/licenses/pgha, type: dir, packager: rpm}
  - {src: completions/pgha-agent.bash, dst: /usr/share/bash-completion/completions/pgha-agent}
  - {src: completions/pghactl.bash, dst: /usr/share/bash-completion/completions/pghactl}
  - {src: completions/*.fish, dst: /usr/share/fish/vendor_completions.d/}
  - {src: completions/pgha-agent.zsh, dst: /usr/share/zsh/vendor-completions/_pgha-agent, packager: deb}
  - {src: completions/pghactl.zsh, dst: /usr/share/zsh/vendor-completions/_pghactl, packager: deb}
  - {src: completions/pgha-agent.zsh, dst: /usr/share/zsh/site-functions/_pgha-agent, packager: rpm}
  - {src: completions/pghactl.zsh, dst: /usr/share/zsh/site-functions/_pghactl, packager: rpm}
