---
- name: Install PostgreSQL and the programs for the selected features
  ansible.builtin.apt:
    name: >-
      {{ [pgha_postgresql_package, 'haproxy'] + (['pgbouncer'] if pgha_pooler | bool else [])
         + (['pgbackrest'] if pgha_backup else []) + (['keepalived'] if pgha_vip else []) }}
    cache_valid_time: 86400
  when: not pgha_state.witness

- name: Copy the pgha package
  ansible.builtin.copy:
    src: "{{ pgha_package }}"
    dest: /var/cache/pgha.deb
    mode: "0644"

- name: Install pgha on a new host, or check whether a member needs an upgrade
  ansible.builtin.apt:
    deb: /var/cache/pgha.deb
  check_mode: "{{ pgha_config.stat.exists }}"
  register: pgha_installation
  when: not ansible_check_mode

- name: Check for an unfinished upgrade
  ansible.builtin.stat:
    path: /var/cache/pgha.upgrading
  register: pgha_unfinished

- name: Share whether the host needs an upgrade
  ansible.builtin.set_fact:
    pgha_state: "{{ pgha_state | combine({'outdated': pgha_installation is changed, 'unfinished': pgha_unfinished.stat.exists}) }}"
