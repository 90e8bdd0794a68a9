---
- name: Check whether the host is configured
  ansible.builtin.stat:
    path: /etc/pgha/pgha.yml
    get_checksum: false
  register: pgha_config

- name: Share the state of the host with the other hosts
  ansible.builtin.set_fact:
    pgha_state:
      name: "{{ inventory_hostname }}"
      address: "{{ pgha_address }}"
      hosts: "{{ pgha_hosts }}"
      configured: "{{ pgha_config.stat.exists }}"
      witness: "{{ pgha_witness | bool and pgha_address == pgha_hosts[-1] }}"

- name: Select the host that provides the token
  vars:
    pgha_states: "{{ ansible_play_batch | map('extract', hostvars, 'pgha_state') | list }}"
    pgha_initial: "{{ pgha_states | selectattr('address', 'in', pgha_hosts) | list }}"
    pgha_configured: "{{ (pgha_initial + pgha_states) | selectattr('configured') | rejectattr('witness') | list }}"
    pgha_absent: "{{ pgha_hosts | difference(pgha_states | map(attribute='address')) }}"
  block:
    - name: Check that the play contains one cluster
      ansible.builtin.assert:
        that: pgha_states | map(attribute='hosts') | unique | length == 1
        fail_msg: pgha_hosts differs between the hosts of this play. Use one play for each cluster.
        quiet: true

    # A host outside the play may already belong to a cluster, whose token a new one would not match.
    - name: Check that a new cluster is created only with all of its hosts
      ansible.builtin.assert:
        that: pgha_configured | length > 0 or pgha_absent | length == 0
        fail_msg: >-
          No host of this play is configured, and none has the pgha_address {{ pgha_absent | join(' or ') }}.
          Include an existing member or all of pgha_hosts, and do not use "serial".
        quiet: true

    - name: Prefer a configured host to the first one
      ansible.builtin.set_fact:
        pgha_first: "{{ (pgha_configured + pgha_initial | selectattr('address', 'eq', pgha_hosts[0]) | list)[0].name }}"
