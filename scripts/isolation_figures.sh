#!/usr/bin/env bash
# Measures what one user's costliest request of each kind does to another user, on three nodes: that
# user's slowest create meanwhile, and the memory that the request adds to a node. Prints a Markdown
# table. Takes about three minutes for each binary.
#
# Usage: scripts/isolation_figures.sh [--percent N] [--binary PATH] [--baseline PATH] [KIND...]
#
#   --percent N       size of the requests, to try the script (default: 100)
#   --binary PATH     the dfs binary (default: $DFS, else a build with the `dist` profile)
#   --baseline PATH   an older binary, 0.17 or later, to measure too
#   KIND              a function of scripts/costly_requests.py (default: all)
#
# Times are compared with `plain`, a batch of 10,000 creates, whose row is the median of three runs.
# Each run has a new cluster. Its nodes are restarted after a preparation, because an allocator would
# reuse that memory. The memory is the largest growth of a node's RssAnon, and includes its gateway.
# Needs jq and Python 3.

. "$(dirname "$0")/lib.sh"

percent=100 binary='' baseline='' kinds=()
while [ $# -gt 0 ]; do
    case $1 in
        --percent) percent=${2:?--percent N}; shift 2 ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        --baseline) baseline=$(realpath -e "${2:?--baseline PATH}"); shift 2 ;;
        -*) usage_error ;;
        *) kinds+=("$1"); shift ;;
    esac
done
[[ $percent =~ ^([1-9][0-9]?|100)$ ]] || usage_error
require jq
require python3
set_up dist "$binary"
export DFS_S3=$node_host:0 DFS_HTTP=$node_host:0
[ "${#kinds[@]}" -gt 0 ] || read -ra kinds < <(python3 scripts/costly_requests.py)

# add_user NAME: adds a user who owns the bucket of that name, and prints an access key.
add_user() {
    {
        "$dfs" user add "$1" && "$dfs" mkdir -p "/s3/$1" && "$dfs" chown "$1" "/s3/$1"
    } >/dev/null 2>>"$work/logs/client" || fail "cannot add the user $1"
    "$dfs" --json key create --user "$1" | jq -r '"\(.access_key):\(.secret_key)"'
}

# drive PHASE KIND
drive() {
    ANN=$ann BOB=$bob PERCENT=$percent PIDS="${node_pid[*]}" READY=$(<"$work/nodes/1.out") \
        DFS=$dfs python3 scripts/costly_requests.py "$@" || fail "cannot $1 $2"
}

# run KIND: prints the line of scripts/costly_requests.py.
run() {
    local ann bob prepared node
    new_cluster
    ann=$(add_user ann)
    bob=$(add_user bob)
    prepared=$(drive prepare "$1")
    if [ -n "$prepared" ]; then
        for node in 1 2 3; do
            stop_node "$node"
            node_port=${node_address[$node]##*:} start_node "$node"
        done
        wait_until_healthy 60
    fi
    drive measure "$1"
}

# print_row KIND: formats $work/result.
print_row() {
    local ms mib outcome
    read -r ms mib outcome <"$work/result"
    printf '| %s | %s | %s | %.0f | %.2f | %.0f |\n' "$("$dfs" --version)" "$1" "$outcome" \
        "$ms" "$(calculate "$ms / $plain_ms")" "$mib"
}

measure() {
    local kind plain_ms
    for _ in 1 2 3; do run plain; done >"$work/plain"
    sort -g "$work/plain" | sed -n 2p >"$work/result"
    read -r plain_ms _ <"$work/result"
    print_row plain
    for kind in "${kinds[@]}"; do
        run "$kind" >"$work/result"
        print_row "$kind"
    done
}

echo '| binary | request | outcome | slowest create, ms | against plain | added memory, MiB |'
echo '|---|---|---|---|---|---|'
measure
if [ -n "$baseline" ]; then
    dfs=$baseline
    measure
fi
