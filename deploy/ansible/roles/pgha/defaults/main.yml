---
# meta/argument_specs.yml describes the variables.
pgha_address: "{{ ansible_host | default(inventory_hostname) }}"
pgha_site: ""
pgha_pooler: false
pgha_backup: ""
pgha_backup_environment: {}
pgha_encrypt_backups: false
pgha_vip: ""
pgha_dns_name: ""
pgha_witness: false
pgha_adopt: false
pgha_restore: false
pgha_token: ""
pgha_replace: []
pgha_postgresql_package: postgresql
pgha_cluster_options: []
pgha_member_options: []
pgha_wait_seconds: 600
