#!/usr/bin/env bash
# Overloads three nodes, and checks that they recover. For each work, one client first saturates the
# cluster, which shows its capacity. Then ten such clients run at once, and then one again. Prints a
# Markdown table of the goodput, the `busy` responses and the peak memory of the largest node.
#
# The clients retry after `busy`. The script fails if one of them fails, a node exits, or afterwards
# the cluster is not healthy, still responds `busy` or has less than half of its goodput.
#
# Usage: scripts/overload.sh [--factor N] [--admin] [--binary PATH] [WORK...]
#
#   --factor N      clients during the overload (default: 10)
#   --admin         run the clients as the administrator, who has no per-user limits
#   --binary PATH   the dfs binary (default: $DFS, else a build with the `dist` profile)
#
# Works, with what one client keeps in flight (default: all):
#   requests    1,024 creates of 1 KiB, and then as many stats and renames (`dfs bench meta`)
#   batches     two batches of 5,000 creates
#   uploads     128 files of 1 MiB
#   downloads   128 files of 1 MiB
#
# `busy` is counted by `dfs_call_failures_total`. SHRINK=N divides the length of each run by N, to try
# the script. Needs jq, curl, 10 GB in $TMPDIR and 3 GB in /dev/shm.

. "$(dirname "$0")/lib.sh"

readonly BATCH_FILES=5000
readonly RECOVERY_SECONDS_MAX=60

factor=10 is_admin='' binary='' works=() shrink=${SHRINK:-1}
while [ $# -gt 0 ]; do
    case $1 in
        --factor) factor=${2:?--factor N}; shift 2 ;;
        --admin) is_admin=1; shift ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        requests | batches | uploads | downloads) works+=("$1"); shift ;;
        *) usage_error ;;
    esac
done
[[ $factor =~ ^[1-9][0-9]*$ && $shrink =~ ^[1-9][0-9]*$ ]] || usage_error
[ ${#works[@]} -gt 0 ] || works=(requests batches uploads downloads)
require jq
require curl
set_up dist "$binary"
use_memory_dir
# Automatic splits are off, because they would change the capacity.
export DFS_HTTP=$node_host:0 DFS_SPLIT_ENTRIES=0 DFS_SPLIT_RATE=0

bench_ms=$((10000 / shrink + 1)) batches=$((19 / shrink + 1)) files=$((255 / shrink + 1))
declare -A unit=([requests]=creates [batches]=creates [uploads]=MiB [downloads]=MiB)

# --- The works ---
#
# `prepare_WORK NAME` makes the input of one client. `run_WORK NAME` is that client, and prints how
# many units it has completed, followed by their seconds if it has also done other things.

prepare_requests() { :; }

run_requests() {
    "${client[@]}" bench meta --json --dir /load --one-directory --clients 1024 --files 10000000 \
        --duration "${bench_ms}ms" | jq -r '.[] | select(.phase == "create") | "\(.count) \(.seconds)"'
}

prepare_batches() {
    "${client[@]}" mkdir "/load/$1"
    seq -f "{\"op\":\"put\",\"path\":\"/load/$1/%.0f\",\"data\":\"\"}" $((batches * BATCH_FILES)) |
        split -l $BATCH_FILES - "$memory_dir/$1."
}

run_batches() {
    printf '%s\n' "$memory_dir/$1".* | xargs -P 2 -n 1 "${client[@]}" -q batch >/dev/null
    echo $((batches * BATCH_FILES))
}

prepare_uploads() {
    mkdir "$memory_dir/$1"
    head -c "${files}M" /dev/urandom | split -b 1M - "$memory_dir/$1/f"
}

run_uploads() {
    "${client[@]}" put -q -r -j 128 "$memory_dir/$1" "/load/$1"
    echo "$files"
}

prepare_downloads() {
    if "$dfs" stat /load/source &>/dev/null; then return; fi
    prepare_uploads source
    run_uploads source >/dev/null
}

run_downloads() {
    "${client[@]}" get -q -r -j 128 /load/source "$memory_dir/$1"
    echo "$files"
}

# --- Measuring ---

# Starts a new cluster, and sets the array $client to the command of a client that may write /load.
new_target() {
    new_cluster
    admin_key=$("$dfs" --json key create | jq -r '"\(.access_key):\(.secret_key)"')
    "$dfs" mkdir /load
    client=("$dfs")
    [ -z "$is_admin" ] || return 0
    client+=(--identity "$work/.config/ann")
    "${client[@]}" login "${node_address[1]}" --token "$("$dfs" token create -q --user ann)" &>/dev/null
    "$dfs" chown ann /load
}

# Prints how many `busy` responses all nodes have sent.
busy_responses() {
    local address
    sed -n 's/^ready .*http=\([^ ]*\).*/\1/p' "$work"/nodes/*.out | while read -r address; do
        curl --silent --show-error --fail --noproxy '*' --oauth2-bearer "$admin_key" "http://$address/metrics"
    done | awk '/^dfs_call_failures_total.*code="busy"/ { sum += $2 } END { print sum + 0 }'
}

sample_memory() { while largest_rss_mib; do sleep 0.1; done; }

# run_phase WORK PHASE CLIENTS: prints the phase's row, and sets $goodput and $busy.
run_phase() {
    local number pid pids=() sampler start seconds
    for number in $(seq "$3"); do "prepare_$1" "$2$number"; done
    sync
    busy=$(busy_responses)
    sample_memory >"$work/memory" &
    sampler=$! start=$(now)
    : >"$work/completed"
    for number in $(seq "$3"); do
        "run_$1" "$2$number" >>"$work/completed" 2>>"$work/logs/clients" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid" || fail "$1, $2: a client has failed"; done
    seconds=$(seconds_since "$start")
    kill "$sampler" 2>/dev/null || fail "$1, $2: a node has exited"
    wait "$sampler" || true
    busy=$(($(busy_responses) - busy))
    goodput=$(awk -v seconds="$seconds" '{ sum += $1; if ($2 > longest) longest = $2 }
        END { print int(sum / (longest ? longest : seconds)) }' "$work/completed")
    echo "| $1 | $2 | $3 | $goodput ${unit[$1]}/s | $busy | $(sort -n "$work/memory" | tail -n 1) |"
    rm -rf "${memory_dir:?}"/*
}

echo "| work | phase | clients | goodput | \`busy\` responses | a node's peak memory, MiB |"
echo '|---|---|---|---|---|---|'
for kind in "${works[@]}"; do
    new_target
    run_phase "$kind" before 1
    capacity=$goodput busy_before=$busy
    run_phase "$kind" overload "$factor"
    wait_until_healthy "$RECOVERY_SECONDS_MAX"
    run_phase "$kind" after 1
    ((busy == 0 || busy_before > 0)) || fail "$kind: the nodes still respond \`busy\`"
    ((goodput * 2 >= capacity)) || fail "$kind: the goodput has not recovered"
done
