# Brings the machines of the group `dfs` to the inventory's version and settings: creates the cluster, joins
# new machines, and restarts outdated nodes one at a time. The first failure ends the run.
#
#   ansible-playbook -i inventory.yml dfs.yml
#
# docs/guide/operate/install.md and docs/guide/operate/upgrade.md describe it.

- name: Plan
  hosts: dfs
  become: true
  any_errors_fatal: true
  gather_subset: ["!all", "!min", platform]
  vars_files: [vars.yml]
  # It writes only to the staging directory, so it runs with --check too.
  check_mode: false
  tasks:
    - ansible.builtin.import_tasks: plan.yml

# `!all` selects no machine, without the warning that a missing group gives.
- name: Start the stopped nodes together, because they may need each other
  hosts: "{{ groups.dfs_to_start | default('!all') }}"
  become: true
  any_errors_fatal: true
  gather_facts: false
  vars_files: [vars.yml]
  tasks:
    - ansible.builtin.import_tasks: install.yml

- name: Add the new nodes
  hosts: "{{ groups.dfs_to_create | default([]) + groups.dfs_to_join | default([]) or '!all' }}"
  serial: 1
  become: true
  any_errors_fatal: true
  gather_facts: false
  vars_files: [vars.yml]
  tasks:
    - when: dfs_action == 'join'
      delegate_to: "{{ dfs_member }}"
      block:
        - name: List the nodes to join
          ansible.builtin.command: "{{ dfs_as_admin }} --json node ls"
          register: dfs_members
          changed_when: false

        - name: Create a single-use token
          ansible.builtin.command: "{{ dfs_as_admin }} token create --quiet"
          register: dfs_token
          no_log: true
          failed_when: false

        - name: Report why there is no token
          ansible.builtin.fail:
            msg: "{{ dfs_token.stderr }}"
          when: dfs_token.rc != 0

    - ansible.builtin.import_tasks: install.yml

- name: Restart the outdated nodes
  hosts: "{{ groups.dfs_to_restart | default('!all') }}"
  serial: 1
  become: true
  any_errors_fatal: true
  gather_facts: false
  vars_files: [vars.yml]
  tasks:
    - name: Wait until the cluster can do without the node
      ansible.builtin.command: "{{ dfs_as_admin }} node ok-to-stop {{ dfs_node.id }}"
      register: dfs_ok_to_stop
      # 6 means "not now".
      until: dfs_ok_to_stop.rc != 6
      retries: "{{ polls }}"
      delay: "{{ poll_seconds }}"
      changed_when: false
      when: not dfs_allow_downtime | default(false) | bool

    - ansible.builtin.import_tasks: install.yml
