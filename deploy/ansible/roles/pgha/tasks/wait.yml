---
- name: Wait until this member is registered, all standbys replicate and all etcd members respond
  ansible.builtin.command: pghactl list --output=json
  vars:
    pgha_cluster: "{{ (pgha_list.stdout | from_json).clusters[0] }}"
    pgha_self: "{{ pgha_cluster.members | selectattr('name', 'eq', pgha_result.member) | list }}"
    pgha_standbys: "{{ pgha_cluster.members | rejectattr('name', 'eq', pgha_cluster.leader) | list }}"
  register: pgha_list
  changed_when: false
  retries: "{{ pgha_wait_seconds | int // 3 }}"
  delay: 3
  until:
    - pgha_list.rc == 0
    - pgha_cluster.leader is defined and pgha_cluster.headline.severity == 'info'
    - pgha_cluster.missing_members is not defined
    - pgha_standbys | rejectattr('state', 'eq', 'streaming') | rejectattr('tags.nostream', 'defined') | list == []
    - pgha_cluster.etcd_members | default([]) | rejectattr('healthy') | list == []
    - pgha_state.witness or pgha_self != []
    - pgha_state.witness or pgha_expected_version is not defined or pgha_self[0].pgha_version == pgha_expected_version
