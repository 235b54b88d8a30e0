# Three nodes on one machine, which may start in any order. Build the container image with
# scripts/container.sh, and create the secrets as docs/guide/operate/containers.md shows.

x-node: &node
  image: ${DFS_IMAGE:-localhost/dfs:latest}
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  # A node hands over its leaderships and completes the requests in flight.
  stop_grace_period: 360s
  environment:
    DFS_JOIN: dfs1,dfs2,dfs3
    DFS_JOIN_SECRET_FILE: /run/secrets/join-secret
    DFS_BOOTSTRAP_ACCESS_KEY: ${DFS_BOOTSTRAP_ACCESS_KEY:-admin}
    DFS_BOOTSTRAP_SECRET_KEY_FILE: /run/secrets/secret-key
    DFS_BOOTSTRAP_BUCKETS: ${DFS_BOOTSTRAP_BUCKETS:-data}
  secrets: [join-secret, secret-key]

# Each node advertises its name, because its address may change at a restart.
services:
  dfs1:
    <<: *node
    hostname: dfs1
    command: [serve, --advertise, dfs1, --founder]
    volumes: ["dfs1:/data"]
    ports: ["127.0.0.1:7480:7480", "127.0.0.1:7481:7481"]
  dfs2:
    <<: *node
    hostname: dfs2
    command: [serve, --advertise, dfs2]
    volumes: ["dfs2:/data"]
    ports: ["127.0.0.1:7482:7480", "127.0.0.1:7483:7481"]
  dfs3:
    <<: *node
    hostname: dfs3
    command: [serve, --advertise, dfs3]
    volumes: ["dfs3:/data"]
    ports: ["127.0.0.1:7484:7480", "127.0.0.1:7485:7481"]

volumes:
  dfs1:
  dfs2:
  dfs3:

secrets:
  join-secret:
    file: ./secrets/join-secret
  secret-key:
    file: ./secrets/secret-key
