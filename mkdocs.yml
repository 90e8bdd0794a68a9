# The documentation site. `make docs` builds it in dist/site.
site_name: pgha
site_description: High availability for PostgreSQL
site_dir: dist/site
use_directory_urls: false
strict: true
theme:
  name: material
  font: false
  palette:
    primary: blue grey
  features:
    - search.highlight
plugins:
  - search
markdown_extensions:
  - tables
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
nav:
  - Home: index.md
  - Start:
      - getting-started/install.md
      - getting-started/hosts.md
      - getting-started/containers.md
      - getting-started/kubernetes.md
      - getting-started/checklist.md
  - Plan:
      - planning.md
      - faq.md
      - how-to/consensus-store.md
      - concepts/limitations.md
  - Incidents:
      - how-to/troubleshooting.md
      - how-to/disaster-recovery.md
      - how-to/alerts.md
  - Clients:
      - how-to/connect.md
      - how-to/pooling.md
      - how-to/access.md
      - how-to/tls.md
      - how-to/roles-and-databases.md
      - how-to/replication-slots.md
  - Operate:
      - how-to/switchover.md
      - how-to/change-settings.md
      - how-to/members.md
      - how-to/upgrade.md
      - how-to/major-upgrade.md
      - how-to/monitoring.md
      - how-to/doctor.md
      - how-to/standby-cluster.md
      - how-to/etcd.md
      - how-to/ansible.md
      - how-to/callbacks.md
  - Backups:
      - how-to/backups.md
      - how-to/restore.md
      - how-to/backup-tools.md
  - Kubernetes:
      - how-to/kubernetes.md
      - how-to/kubernetes-backups.md
      - how-to/operator.md
  - Migrate:
      - how-to/adopt.md
      - how-to/migrate-from-patroni.md
      - reference/patroni-compatibility.md
      - how-to/migrate-deployments.md
      - how-to/move-without-dump.md
      - comparison.md
  - Concepts:
      - concepts/architecture.md
      - concepts/replication-modes.md
      - concepts/timing.md
      - security.md
      - performance.md
      - concepts/glossary.md
  - Reference:
      - reference/configuration.md
      - reference/declaration.md
      - reference/container-image.md
      - reference/helm-values.md
      - reference/pghactl.md
      - reference/pghactl-output.md
      - reference/pgha-agent.md
      - reference/rest-api.md
      - reference/metrics.md
      - reference/problems.md
      - reference/rules.md
      - reference/timeouts.md
      - reference/versions.md
  - Internals:
      - concepts/safety.md
      - development/code-map.md
      - development/features.md
      - development/settings.md
      - development/generated-files.md
      - development/interfaces.md
      - development/verification.md
      - development/releasing.md
      - Design decisions:
          - development/decisions/index.md
          - development/decisions/0001-pure-core.md
          - development/decisions/0002-fencer-process.md
          - development/decisions/0003-native-etcd-client.md
          - development/decisions/0004-embedded-etcd-process.md
          - development/decisions/0005-lease-arithmetic.md
          - development/decisions/0006-ownership-by-revision.md
          - development/decisions/0007-direct-dependencies.md
          - development/decisions/0008-quorum-configuration.md
          - development/decisions/0009-failsafe-promises.md
          - development/decisions/0010-network-fence.md
          - development/decisions/0011-etcd-on-kubernetes.md
          - development/decisions/0012-routing-on-kubernetes.md
          - development/decisions/0013-operator.md
          - development/decisions/0014-commit-module.md
