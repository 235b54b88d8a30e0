#!/usr/bin/env bash
# Measures the figures of "Monitoring" in docs/benchmarks.md on three nodes: what scrapes and an open
# console cost, how soon a dead node is reported, and how soon `dfs demo` is ready.
#
#   scripts/operator_figures.sh [ROUNDS]    # default: 5; DFS=PATH uses that binary
#
# curl makes the requests of the console's overview, because a browser would take processor time from
# the nodes.
. "$(dirname "$0")/lib.sh"
[ $# -le 1 ] || usage_error
rounds=${1:-5}
require jq
require curl
set_up release

http_of() { sed -n 's/^ready .*http=\([^ ]*\).*/\1/p' "$work/nodes/$1.out"; }

new_cluster_with_http() {
    DFS_HTTP=127.0.0.1:0 new_cluster
    key=$("$dfs" --json key create | jq -r '"\(.access_key):\(.secret_key)"')
}

# repeat RATE NODE PATH: requests a path over one connection, in the background.
repeat() {
    curl --silent --fail --fail-early --noproxy '*' --rate "$1" --header "Authorization: Bearer $key" \
        "http://$(http_of "$2")$3#[1-100000]" >/dev/null &
    watchers+=($!)
}

# bench NAME: saves the rates of creates and of stats in $work/NAME.json.
bench() { "$dfs" --json bench meta --files 1000000 --duration 4s >"$work/$1.json"; }

rate() { jq -e --arg phase "$2" '.[] | select(.phase == $phase).per_second' "$work/$1.json"; }

run_plain() {
    new_cluster_with_http
    bench plain
}

run_watched() {
    local watchers=() node
    new_cluster_with_http
    for node in 1 2 3; do repeat 1/s "$node" /metrics; done
    repeat 1/s 1 /v1/status
    repeat 30/m 1 /v1/whoami
    repeat 30/m 1 /readyz
    repeat 2/m 1 /v1/df
    bench watched
    for node in "${watchers[@]}"; do kill "$node" || fail "a request of the console or a scrape failed"; done
    wait "${watchers[@]}" 2>/dev/null || true
}

measure_overhead() {
    local phase
    # Alternate the order, so that a drift of the machine's speed favours neither.
    if (($1 % 2)); then run_plain; run_watched; else run_watched; run_plain; fi
    for phase in create "stat, linearizable"; do
        record "$phase, per second, not watched" "$(rate plain "$phase")"
        record "$phase, watched against not watched" \
            "$(calculate "$(rate watched "$phase") / $(rate plain "$phase")")"
    done
}

is_logged() { grep -q "$1" "$work"/logs/*; }

# measure_death ROLE: kills the `leader` or a `follower` of the root group.
measure_death() {
    local node start watcher
    new_cluster
    poll 30 0.1 is_logged log_started || fail "the health monitor has not started"
    node=$("$dfs" --json status | jq '.shards[] | select(.shard == 0).leader')
    [ "$1" = leader ] || node=$((node % 3 + 1))
    kill_node "$node"
    start=$(now)
    { poll 30 0.05 is_logged "node $node is silent" &&
        record "death of the root $1 until the log, seconds" "$(seconds_since "$start")"; } &
    watcher=$!
    poll 30 0.05 status_matches 'any(.checks[]; .code == "node_down")' || fail "node $node is not down"
    record "death of the root $1 until status, seconds" "$(seconds_since "$start")"
    wait "$watcher" || fail "the death of node $node was not logged"
}

measure_demo() {
    local demo
    destroy_cluster
    : >"$work/demo.out"
    TMPDIR=$work "$dfs" demo >"$work/demo.out" 2>"$work/logs/demo" &
    demo=$!
    record_seconds "dfs demo until ready, seconds" poll 60 0.02 grep -qx ready "$work/demo.out"
    kill "$demo"
    wait "$demo"
}

for round in $(seq "$rounds"); do
    measure_overhead "$round"
    measure_death leader
    measure_death follower
    measure_demo
done
print_figures
