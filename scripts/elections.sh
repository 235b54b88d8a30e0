#!/usr/bin/env bash
# Checks that three nodes keep their Raft leaders under full load. Clients create and stat files,
# and upload and download large files. Meanwhile new nodes keep replacing drained ones, which
# builds Raft snapshots and moves chunks. Fails if the term of a group changes or a request fails.
#
# Usage: scripts/elections.sh [--minutes N] [--binary PATH]
#
#   --minutes N     duration of the load (default: 10)
#   --binary PATH   the dfs binary (default: $DFS, else a release build)
#
# Needs jq and 10 GB in $TMPDIR.

. "$(dirname "$0")/lib.sh"

minutes=10 binary=''
while [ $# -gt 0 ]; do
    case $1 in
        --minutes) minutes=${2:?--minutes N}; shift 2 ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        *) usage_error ;;
    esac
done
require jq
set_up release "$binary"
export DFS_GRACE=0s
# Automatic splits are off: they cause leadership transfers, which change terms as elections do.
export DFS_SPLIT_ENTRIES=0 DFS_SPLIT_RATE=0

# Prints one line `GROUP TERM LEADER` for each group.
group_terms() { "$dfs" --json status | jq -r '.shards[] | "\(.shard) \(.term) \(.leader)"'; }

# run_worker WORKLOAD: repeats a workload until $work/stop exists, and logs each result.
run_worker() {
    local output=$work/worker.$BASHPID
    until [ -e "$work/stop" ]; do
        if "$1" >"$output" 2>&1; then
            echo "$1" >>"$work/succeeded"
        else
            echo "$1" >>"$work/failed"
            { date +%T; cat "$output"; } >>"$work/errors"
        fi
    done
}

metadata() { "$dfs" bench meta --clients 8 --files 2000 --scratch "$work"; }

small_files() {
    local path=/small$BASHPID
    "$dfs" put -q -r "$work/small" "$path" && "$dfs" ls -l -R "$path" && "$dfs" rm -r "$path" || return
    # Do not delete faster than the cluster purges: `dfs bench` ends only when no purge is pending.
    sleep 1
    poll 60 1 status_matches 'all(.shards[]; .deletions == 0)' || true
}

large_file() {
    local path=/large$BASHPID download=$work/download$BASHPID
    "$dfs" put -q --overwrite "$work/large" "$path" &&
        "$dfs" get -q -f "$path" "$download" &&
        cmp "$work/large" "$download"
}

# replace_follower NEW-NAME: adds a node, then drains and removes one that leads no group.
replace_follower() {
    local new=$1 old='' leaders name id
    join_node "$new"
    leaders=$(group_terms | cut -d' ' -f3)
    for name in "${!node_pid[@]}"; do
        if [ "$name" != "$new" ] && ! grep -qx "${node_id[$name]}" <<<"$leaders"; then old=$name; fi
    done
    [ -n "$old" ] || fail "every node leads a group"
    id=${node_id[$old]}
    # The drain is rejected until the new node is in the ring.
    poll 60 0.5 start_drain "$id" || fail "cannot drain node $id: $(<"$work/drain.err")"
    poll $((deadline + 300 - SECONDS)) 0.5 is_drained "$id" || fail "node $id did not finish draining"
    "$dfs" node remove --yes "$id" >/dev/null
    wait_for_exit "$old"
    rm -rf "$work/nodes/$old" "$work/logs/$old"
}

start_drain() { "$dfs" node drain "$1" >/dev/null 2>"$work/drain.err"; }

is_drained() {
    "$dfs" --json node ls |
        jq -es --argjson id "$1" 'any(.. | objects; .node == $id and .state == "drained")' >/dev/null
}

new_cluster
mkdir "$work/small"
for number in $(seq 500); do head -c 3000 /dev/urandom >"$work/small/file$number"; done
head -c 300M /dev/urandom >"$work/large"
# These files stay, so that Raft snapshots have content.
for number in 1 2 3 4; do "$dfs" put -q -r "$work/small" "/kept$number"; done

terms_before=$(group_terms)
echo "elections: before (group, term, leader): ${terms_before//$'\n'/; }"
touch "$work/succeeded" "$work/failed"
worker_pids=()
for workload in metadata metadata small_files large_file; do
    run_worker "$workload" &
    worker_pids+=($!)
done

deadline=$((SECONDS + minutes * 60))
replaced=0
while [ "$SECONDS" -lt "$deadline" ]; do
    replace_follower $((4 + replaced))
    replaced=$((replaced + 1))
    [ "$(group_terms)" = "$terms_before" ] || break
done
touch "$work/stop"
wait "${worker_pids[@]}" || true

terms_after=$(group_terms)
succeeded=$(sort "$work/succeeded" | uniq -c | awk '{ printf "%s %s, ", $1, $2 }')
echo "elections: after (group, term, leader): ${terms_after//$'\n'/; }"
echo "elections: $replaced nodes replaced; workload runs: $succeeded$(wc -l <"$work/failed") failed"
[ "$(cut -d' ' -f1,2 <<<"$terms_after")" = "$(cut -d' ' -f1,2 <<<"$terms_before")" ] ||
    fail "a term changed under load"
[[ -s $work/succeeded && $replaced -gt 0 ]] || fail "no workload completed, or no node was replaced"
[ ! -s "$work/failed" ] || fail "requests failed under load:"$'\n'"$(<"$work/errors")"
wait_until_healthy 120
"$dfs" fsck >/dev/null
echo "elections: no election in $minutes minutes"
