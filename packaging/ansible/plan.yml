# Stages the release and the settings on each machine, and decides what to do there. Touches no node.

- name: Copy the playbook's script
  ansible.builtin.copy:
    src: node.sh
    dest: "{{ staging }}/"
    mode: "0755"
    directory_mode: "0700"

- name: Copy the tarball
  ansible.builtin.copy:
    src: "{{ dfs_tarballs }}/dfs-{{ dfs_version }}-{{ ansible_facts.architecture }}-linux.tar.gz"
    dest: "{{ staging }}/release.tar.gz"
    mode: "0644"
  register: dfs_tarball

# The module `unarchive` would keep the files of the previous release.
- name: Unpack it
  ansible.builtin.shell:
    cmd: >-
      rm -rf release && mkdir release && tar -C release --strip-components 1 -xzf release.tar.gz &&
      touch release/{{ dfs_tarball.checksum }}
    chdir: "{{ staging }}"
    creates: release/{{ dfs_tarball.checksum }}

- name: Render the settings
  ansible.builtin.template:
    src: dfs.toml.j2
    dest: "{{ staging }}/dfs.toml"
    mode: "0644"

- name: Inspect the node
  ansible.builtin.command: "{{ staging }}/node.sh inspect"
  register: dfs_inspection
  changed_when: false

- name: Note its state
  ansible.builtin.set_fact:
    dfs_node: "{{ dfs_inspection.stdout | from_json | combine({'host': inventory_hostname}) }}"

- vars:
    nodes: "{{ ansible_play_hosts_all | map('extract', hostvars, 'dfs_node') | list }}"
    members: "{{ nodes | rejectattr('state', '==', 'new') | map(attribute='host') | list }}"
    member: "{{ (members + ansible_play_hosts_all) | first }}"
    actions:
      new: "{{ 'create' if inventory_hostname == member else 'join' }}"
      stopped: start
      outdated: restart
      current: keep
  block:
    - name: Never create a cluster without having seen all machines
      ansible.builtin.fail:
        msg: None of these machines has a node. With --limit, include one that has.
      when: members | length == 0 and ansible_play_hosts_all | length < groups.dfs | length

    - name: Refuse machines of different clusters
      ansible.builtin.fail:
        msg: "The machines belong to different clusters: {{ nodes | items2dict('host', 'cluster') }}"
      when: nodes | map(attribute='cluster') | select | unique | list | length > 1

    - name: Keep settings that the playbook has not written
      ansible.builtin.fail:
        msg: Copy the settings of /etc/dfs/dfs.toml to the inventory, then run once with -e dfs_replace_settings=true.
      when: dfs_node.has_own_settings and not dfs_replace_settings | default(false) | bool

    - name: Refuse a restart that would interrupt a small cluster
      ansible.builtin.fail:
        msg: A cluster of one or two nodes cannot do without one. Accept the pause with -e dfs_allow_downtime=true.
      when:
        - dfs_node.state == 'outdated' and groups.dfs | length < 3
        - not dfs_allow_downtime | default(false) | bool

    - name: Decide
      ansible.builtin.set_fact:
        dfs_action: "{{ actions[dfs_node.state] }}"
        dfs_member: "{{ member }}"

- name: Show the plan
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }}: {{ dfs_action }}"
  changed_when: dfs_action != 'keep'

- name: Select the machines for the next plays
  ansible.builtin.group_by:
    key: dfs_to_{{ dfs_action }}
  changed_when: false
  when: not ansible_check_mode
