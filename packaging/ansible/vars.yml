# What the plays derive from the inventory's variables.
staging: /var/cache/dfs-ansible
dfs_as_admin: "{{ staging }}/node.sh dfs"
settings: "{{ dfs_settings | default({}) | combine(dfs_node_settings | default({})) }}"
wait_seconds: "{{ dfs_wait_seconds | default(600) }}"
poll_seconds: 2
polls: "{{ wait_seconds | int // poll_seconds + 1 }}"
# Sends each task through SSH's standard input, so that no token is written to a file.
ansible_pipelining: true
