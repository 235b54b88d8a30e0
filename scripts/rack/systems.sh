# shellcheck shell=bash disable=SC2034,SC2153,SC2154 # The variables are shared with the scripts.
# The systems that scripts/rack_figures.sh compares. `start_SYSTEM` starts one on the three hosts, with
# its servers in $node_pid, and sets $title, $version and $client. The functions CLIENT_put, CLIENT_get,
# CLIENT_list and CLIENT_remove then work on it.

readonly PROGRAMS=scripts/rack/programs.txt
readonly PEER_START_SECONDS_MAX=90
readonly ACCESS_KEY=bench SECRET_KEY=bench-secret

# --- dfs ---

start_dfs() { start_dfs_nodes "$dfs"; }

start_baseline() { start_dfs_nodes "$baseline"; }

start_dfs_s3() {
    local key
    DFS_S3=0.0.0.0:7480 start_dfs_nodes "$dfs"
    title='dfs through S3'
    key=$("$dfs_client" --json key create)
    connect_rclone 7480 "$(jq -r .access_key <<<"$key")" "$(jq -r .secret_key <<<"$key")"
}

# start_dfs_nodes BINARY: with the default settings, which sync every change.
start_dfs_nodes() {
    local dfs host node_host node_port=7440
    for host in "${HOSTS[@]}"; do
        dfs=$(launcher "$host" "$1") node_host=$(address_of "$host")
        if [ "$host" = 1 ]; then start_node 1; else join_node "$host"; fi
    done
    dfs_client=$(launcher "$CLIENT" "$1")
    dfs=$dfs_client wait_until_healthy 90
    title=dfs version=$("$1" --version | cut -d ' ' -f 2) client=dfs
}

dfs_put() { "$dfs_client" put -r "$1" "/$2"; }
dfs_get() { "$dfs_client" get -r "/$1" "$2"; }
dfs_list() { "$dfs_client" ls -lR "/$1"; }
dfs_remove() { "$dfs_client" rm -r "/$1"; }

# --- The peers ---

create_peers_environment() {
    command -v micromamba >/dev/null || fail "micromamba is missing; install it, or use --systems dfs"
    micromamba create --quiet --yes --prefix "$PEERS" --channel conda-forge --file "$PROGRAMS" >&2
}

create_cached_peers() { PEERS=$prefix/programs create_peers_environment; }

# Installs the peers and rclone unless that was done before, and sets $PEERS to their directory.
install_peers() {
    if [ -z "${PEERS:-}" ]; then
        install_once peers create_cached_peers "$PROGRAMS" >&2
        PEERS=$prefix/programs
    fi
    PEERS=$(realpath -m "$PEERS")
    [ -x "$PEERS/bin/rclone" ] || create_peers_environment
}

# pinned_version PACKAGE
pinned_version() { sed -n "s/^$1=//p" "$PROGRAMS"; }

# peer_command MACHINE [VARIABLE=VALUE...] PROGRAM [ARGUMENT...]: sets the array $command. The program
# inherits no variable, so no proxy or account of the user applies.
peer_command() {
    command=(ip netns exec "$NAMESPACE-$1" env -i -C "$work/nodes" HOME="$work/nodes"
        PATH="$PEERS/bin:/usr/bin:/bin" "${@:2}")
}

# run_peer MACHINE [VARIABLE=VALUE...] PROGRAM [ARGUMENT...]
run_peer() {
    local command
    peer_command "$@"
    "${command[@]}"
}

# start_server NAME MACHINE [VARIABLE=VALUE...] PROGRAM [ARGUMENT...]
start_server() {
    local command
    peer_command "${@:2}"
    "${command[@]}" </dev/null &>"$work/logs/$1" &
    node_pid[$1]=$!
}

# eventually COMMAND...: repeats a step of a peer's set-up until it succeeds.
eventually() {
    poll "$PEER_START_SECONDS_MAX" 0.3 "$@" 2>>"$work/logs/set-up" || fail "$system does not start: $*"
}

# MinIO syncs each file by default. Six drives with three parity drives store each byte twice.
start_minio() {
    local host drives=()
    for host in "${HOSTS[@]}"; do
        drives+=("http://$(address_of "$host"):9000$work/nodes/$host/drive"{1,2})
    done
    for host in "${HOSTS[@]}"; do
        # MINIO_CI_CD allows drives on the root file system.
        start_server "$host" "$host" MINIO_ROOT_USER="$ACCESS_KEY" MINIO_ROOT_PASSWORD="$SECRET_KEY" \
            MINIO_CI_CD=1 MINIO_BROWSER=off MINIO_UPDATE=off \
            minio server --address "$(address_of "$host"):9000" "${drives[@]}"
    done
    connect_rclone 9000 "$ACCESS_KEY" "$SECRET_KEY"
    title=MinIO version=$(pinned_version minio-server | cut -d . -f 1-3)
}

# Three copies of the data. Host 1 also runs the master and the filer, which alone has the names.
start_seaweedfs() {
    local host first master
    first=$(address_of 1)
    master=$first:9333
    jq -n --arg accessKey "$ACCESS_KEY" --arg secretKey "$SECRET_KEY" '{identities: [{
        name: $accessKey, credentials: [{$accessKey, $secretKey}],
        actions: ["Admin", "Read", "Write", "List"]}]}' >"$work/nodes/identities.json"
    start_server master 1 weed master -ip="$first" -mdir="$work/nodes/master" -peers=none \
        -defaultReplication=002
    for host in "${HOSTS[@]}"; do
        mkdir "$work/nodes/$host"
        start_server "$host" "$host" weed volume -ip="$(address_of "$host")" -master="$master" \
            -dir="$work/nodes/$host" -max=100
    done
    start_server filer 1 weed filer -ip="$first" -master="$master" -defaultStoreDir="$work/nodes/1" \
        -localSocket=filer.sock -s3 -s3.config="$work/nodes/identities.json" -s3.localSocket=s3.sock
    connect_rclone 8333 "$ACCESS_KEY" "$SECRET_KEY"
    run_peer "$CLIENT" weed shell -master="$master" &>"$work/logs/shell" \
        <<<'fs.configure -locationPrefix=/buckets/ -fsync -apply'
    grep -Eq '"fsync": +true' "$work/logs/shell" || fail "SeaweedFS has not turned fsync on"
    # The first upload has the master create three volumes. A new master pauses for up to 15 s after
    # the first of them, which would delay the first round.
    head -c 1M /dev/urandom >"$work/nodes/first"
    eventually rclone copyto first rack:bench/first
    eventually grep -q 'Registered Volume 3 ' "$work/logs/master"
    title=SeaweedFS version=$(pinned_version seaweedfs)
}

# garage_on HOST ARGUMENT...
garage_on() { run_peer "$1" garage --config "$1.toml" "${@:2}" 2>>"$work/logs/set-up"; }

start_garage() {
    local host id key secret
    secret=$(head -c 32 /dev/urandom | sha256sum | cut -c 1-64)
    for host in "${HOSTS[@]}"; do
        cat >"$work/nodes/$host.toml" <<TOML
replication_factor = 3
db_engine = "lmdb"
metadata_dir = "$work/nodes/$host/metadata"
metadata_fsync = true
data_dir = "$work/nodes/$host/data"
data_fsync = true
rpc_secret = "$secret"
rpc_bind_addr = "$(address_of "$host"):3901"
rpc_public_addr = "$(address_of "$host"):3901"

[s3_api]
s3_region = "us-east-1"
api_bind_addr = "$(address_of "$host"):3900"
TOML
        start_server "$host" "$host" garage --config "$host.toml" server
    done
    for host in "${HOSTS[@]}"; do
        eventually garage_on "$host" status >/dev/null
        id=$(garage_on "$host" node id --quiet)
        [ "$host" = 1 ] || eventually garage_on 1 node connect "$id" >/dev/null
        eventually garage_on 1 layout assign --zone rack --capacity 50G "${id%@*}" >/dev/null
    done
    eventually garage_on 1 layout apply --version 1 >/dev/null
    key=$(eventually garage_on 1 key create "$ACCESS_KEY")
    eventually garage_on 1 key allow --create-bucket "$ACCESS_KEY" >/dev/null
    connect_rclone 3900 "$(awk '/^Key ID:/ { print $3 }' <<<"$key")" \
        "$(awk '/^Secret key:/ { print $3 }' <<<"$key")"
    title=Garage version=$(pinned_version garage)
}

# --- rclone ---

# connect_rclone PORT ACCESS-KEY SECRET-KEY: points rclone to host 1, and creates the bucket. rclone
# computes no checksum of a large file, and looks nothing up before or after an upload.
connect_rclone() {
    cat >"$work/nodes/rclone.conf" <<INI
[rack]
type = s3
provider = Other
endpoint = http://$(address_of 1):$1
region = us-east-1
access_key_id = $2
secret_access_key = $3
chunk_size = 16M
upload_concurrency = 8
disable_checksum = true
no_head = true
INI
    eventually rclone mkdir --retries 1 --low-level-retries 1 rack:bench
    echo 'no_check_bucket = true' >>"$work/nodes/rclone.conf"
    client=rclone
}

rclone() { run_peer "$CLIENT" rclone --config rclone.conf --transfers 32 --checkers 32 "$@"; }

rclone_put() { rclone copy --ignore-checksum --no-check-dest "$1" "rack:bench/$2"; }
rclone_get() { rclone copy --ignore-checksum --fast-list --use-server-modtime "rack:bench/$1" "$2"; }
rclone_list() { rclone ls --fast-list "rack:bench/$1"; }
rclone_remove() { rclone delete --fast-list "rack:bench/$1"; }
