---
- name: Check whether the cluster is running
  ansible.builtin.command: pghactl dsn
  register: pgha_leader
  changed_when: false
  failed_when: false
  when: inventory_hostname == pgha_first and pgha_config.stat.exists

- name: Run pgha-agent init
  vars:
    pgha_running: "{{ hostvars[pgha_first].pgha_leader.rc | default(1) == 0 }}"
    pgha_joins: "{{ (pgha_address not in pgha_hosts or pgha_running) and not pgha_config.stat.exists }}"
    pgha_command: >-
      {{ ['pgha-agent', 'init', '--output=json', '--address=' ~ pgha_address]
         + (['--site=' ~ pgha_site] if pgha_site else [])
         + (['--join'] + pgha_replace | map('regex_replace', '^', '--replace=') | list if pgha_joins else [])
         + ((['--witness'] if pgha_joins else []) if pgha_state.witness else pgha_server_options) }}
    pgha_server_options: >-
      {{ pgha_member_options + (['--vip=' ~ pgha_vip] if pgha_vip else [])
         + (['--dns-name=' ~ pgha_dns_name] if pgha_dns_name else [])
         + (['--restore'] if pgha_restore | bool and not pgha_running else []) }}
    # These apply only until the cluster runs. From then on, it is the source of its hosts.
    pgha_creation: >-
      {{ ['--hosts=' ~ pgha_hosts | join(',')] + (['--witness'] if pgha_witness | bool else [])
         + (['--adopt', '--no-start', '--force'] if pgha_adopt | bool else [])
         + (['--force'] + (['--token=-'] if pgha_token else []) if pgha_restore | bool else [])
         + (['--encrypt-backups'] if pgha_encrypt_backups | bool and not pgha_restore | bool else []) }}
    pgha_choices: >-
      {{ ([] if pgha_running else pgha_creation) + pgha_cluster_options
         + (['--pooler'] if pgha_pooler | bool else []) + (['--backup=' ~ pgha_backup] if pgha_backup else []) }}
  block:
    # The keyword "environment" would put the secrets on a command line, which sudo logs.
    - name: Configure the first host
      ansible.builtin.import_tasks: init.yml
      vars:
        pgha_argv: "{{ ['sh', '-ec', 'eval \"$(cat)\"; echo \"$token\" | \"$@\"', 'sh'] + pgha_command + pgha_choices }}"
        pgha_stdin: |
          token={{ pgha_token | quote }}
          set -a
          {% for name, value in pgha_backup_environment.items() %}
          {{ name }}={{ value | quote }}
          {% endfor %}
      when: inventory_hostname == pgha_first

    - name: Configure the other hosts
      ansible.builtin.import_tasks: init.yml
      vars:
        pgha_argv: "{{ pgha_command + ['--token=-'] }}"
        pgha_stdin: "{{ hostvars[pgha_first].pgha_result.token }}"
      when: inventory_hostname != pgha_first

    - name: Restart the adopted server under pgha
      ansible.builtin.import_tasks: init.yml
      vars:
        pgha_argv: "{{ pgha_command + ['--adopt', '--force'] + pgha_cluster_options }}"
        pgha_stdin: ""
      when: inventory_hostname == pgha_first and pgha_adopt | bool and not pgha_running

- name: Wait for the members
  ansible.builtin.import_tasks: wait.yml
  # A failed upgrade may have left the cluster unhealthy, and must be repeatable with another package.
  when: ansible_play_batch | map('extract', hostvars, ['pgha_unfinished', 'stat', 'exists']) is not any

- name: Show the connection strings
  ansible.builtin.debug:
    var: pgha_result.connections
  when: inventory_hostname == pgha_first
