#!/usr/bin/env bash
# Upgrades a cluster of three nodes, one node at a time, while clients of both versions write,
# rename, read and delete files. Fails if any request fails or any byte differs.
#
#   scripts/upgrade.sh OLD NEW [ROUNDS]
#
# OLD and NEW are dfs binaries. Each client does ROUNDS rounds (default: 10) before the first node
# is upgraded, while each node is down, and after each has returned.
. "$(dirname "$0")/lib.sh"
[[ $# = 2 || $# = 3 ]] || usage_error
require jq
old=$(cd "$OLDPWD" && realpath -e "$1") new=$(cd "$OLDPWD" && realpath -e "$2") rounds=${3:-10}
set_up none "$old"

# Inline, in a pack, and in a chunk file.
readonly SIZES=(100 100000 3000000)
clients=(old new)
declare -A client_pid=()

# round CLIENT N: one round of requests. Each client has a directory of its own.
round() {
    local run=("${!1}" -q) file=$work/local/$1/$2 remote=/$1/$2
    head -c "${SIZES[$2 % ${#SIZES[@]}]}" /dev/urandom >"$file"
    "${run[@]}" put "$file" "$remote.new"
    "${run[@]}" mv "$remote.new" "$remote"
    # The other version reads it.
    "$([ "$1" = old ] && echo "$new" || echo "$old")" cat "$remote" | cmp - "$file"
    "${run[@]}" cp "$remote" "$remote.copy"
    "${run[@]}" rm "$remote.copy"
    "${run[@]}" ls "/$1" >/dev/null
    "${run[@]}" status >/dev/null
}

# load CLIENT: does rounds until the file `stop` exists, and exits at the first failure.
load() {
    local count=0
    until [ -e "$work/stop" ]; do
        round "$1" $((count++))
        echo >>"$work/rounds.$1"
    done
}

rounds_of() { wc -l <"$work/rounds.$1"; }

# has_reached CLIENT COUNT
has_reached() {
    kill -0 "${client_pid[$1]}" 2>/dev/null || fail "a request of the $1 client failed"
    [ "$(rounds_of "$1")" -ge "$2" ]
}

wait_for_rounds() {
    local client
    local -A goal
    for client in "${clients[@]}"; do goal[$client]=$(($(rounds_of "$client") + rounds)); done
    for client in "${clients[@]}"; do
        poll $((60 + 10 * rounds)) 0.1 has_reached "$client" "${goal[$client]}" ||
            fail "the $client client makes no progress"
    done
}

upgrade_node() {
    kill "${node_pid[$1]}"
    wait "${node_pid[$1]}" || fail "node $1 exited with status $? on SIGTERM"
    wait_for_rounds
    node_port=${node_address[$1]##*:} dfs=$new start_node "$1"
    wait_until_healthy 180
    wait_for_rounds
    echo "upgrade: node $1 runs $("$new" --version)"
}

new_cluster
for client in "${clients[@]}"; do
    mkdir -p "$work/local/$client"
    : >"$work/rounds.$client"
    "$dfs" mkdir "/$client"
done
# So that more than one shard has to change its leader.
"$dfs" shard split /new
wait_until_healthy 60
for client in "${clients[@]}"; do
    load "$client" >"$work/logs/client-$client" 2>&1 &
    client_pid[$client]=$!
done
wait_for_rounds
for node in 1 2 3; do upgrade_node "$node"; done
touch "$work/stop"

dfs=$new
version=$("$new" --version)
status_matches "[.nodes[].version] | unique == [\"${version##* }\"]" || fail "a node is not upgraded"
for client in "${clients[@]}"; do
    wait "${client_pid[$client]}" || fail "a request of the $client client failed"
    "$dfs" -q get -r "/$client" "$work/copy-$client"
    diff -r "$work/local/$client" "$work/copy-$client" || fail "the files of /$client differ"
    "$dfs" fsck "/$client"
done
for verb in df events "config show" "upload ls" "node ok-to-stop 1" "status --metrics"; do
    # shellcheck disable=SC2086 # A verb may have several words.
    "$dfs" $verb >/dev/null || fail "\`dfs $verb\` fails after the upgrade"
done
echo "upgrade: passed; $(rounds_of old) rounds of the old client and $(rounds_of new) of the new"
