# Installs the staged release and settings on one machine, and returns once its node is online.

# Before any change: after an interruption, the next run finds a stopped node, and completes the work.
- name: Stop the node
  ansible.builtin.command: systemctl stop dfs
  register: dfs_stop
  # 5: the unit is not installed.
  failed_when: dfs_stop.rc not in [0, 5]
  when: dfs_node.state != 'new'

- name: Install the settings
  ansible.builtin.command: install -D -m 644 {{ staging }}/dfs.toml /etc/dfs/dfs.toml

- name: Run install.sh
  ansible.builtin.command:
    cmd: >-
      timeout --verbose {{ wait_seconds }} {{ staging }}/release/install.sh
      {% for directory in settings.chunks | default([]) %} --chunks {{ directory | quote }} {% endfor %}
      {% if dfs_action == 'join' %} --token-file - --join
      {{ dfs_members.stdout | from_json | selectattr('state', '==', 'online') | map(attribute='address') | join(',') | quote }}
      {% endif %}
    stdin: "{{ dfs_token.stdout | default('') }}"
  register: dfs_install
  no_log: true
  failed_when: false

- name: Report why it failed
  ansible.builtin.fail:
    msg: "{{ dfs_install.stderr }}"
  when: dfs_install.rc != 0

- name: Wait until the cluster lists the node as online with this version
  ansible.builtin.command: "{{ dfs_as_admin }} --json node ls"
  vars:
    id: "{{ dfs_install.stdout | regex_findall('ready node=([0-9]+)') | last }}"
  register: dfs_listing
  until: >-
    dfs_listing.rc == 0 and dfs_listing.stdout | from_json | selectattr('node', '==', id | int)
    | selectattr('version', '==', dfs_version) | selectattr('state', 'in', ['online', 'draining', 'drained'])
    | list | length == 1
  retries: "{{ polls }}"
  delay: "{{ poll_seconds }}"
  changed_when: false
