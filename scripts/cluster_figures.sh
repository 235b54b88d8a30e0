#!/usr/bin/env bash
# Measures the cluster figures of docs/benchmarks.md with three nodes and a client on one host.
# Prints the median, minimum and maximum of each figure.
#
# Usage: scripts/cluster_figures.sh [--rounds N] [--tries N] [--binary PATH] [--baseline PATH] [PART...]
#
#   --rounds N      runs of each measurement (default: 3)
#   --tries N       runs of each fault in `gaps`, `failover` and `deaf` (default: 10)
#   --binary PATH   the dfs binary (default: $DFS, else a build with the `dist` profile)
#   --baseline PATH an older binary to measure too: in `creates` from 0.13.1, in `deep` and `deaf`
#                   from 0.15
#
# Parts (default: all):
#   rates     request rates and throughput, of `dfs bench` and of whole client processes
#   listing   listing a directory of 100,000 entries
#   idle      CPU time and memory of idle nodes
#   gaps      the longest pause in one client's creates when a node is killed or suspended
#   failover  only the leader's part of `gaps` (not run by default)
#   deaf      that pause when the leader stops receiving. Needs ip, nft and user namespaces, and
#             filters only in a network namespace of its own (not run by default)
#   repair    time to restore all replicas after the loss of a node with 5 GiB of chunks
#   shards    splitting off a directory of a million files; nodes with many idle groups
#   across    cross-shard renames, atomic batches and creates in many shards (`dfs bench shards`)
#   creates   only the creates of `rates` and `across`, in turns with the baseline (not run by default)
#   five      creates on five nodes
#   million   renaming a directory of a million files
#   deep      creates and stats by an ordinary user, 8 directories deep
#   sharing   locks, watches and read levels (`dfs bench sharing`)
#
# Needs jq, 25 GB in $TMPDIR and 4 GB in /dev/shm.

if [ -z "${IN_NAMESPACE:-}" ] && [[ " $* " == *' deaf '* ]]; then
    IN_NAMESPACE=1 exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$0" "$@"
fi

. "$(dirname "$0")/lib.sh"

rounds=3 tries=10 binary='' baseline='' parts=()
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) rounds=${2:?--rounds N}; shift 2 ;;
        --tries) tries=${2:?--tries N}; shift 2 ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        --baseline) baseline=$(realpath -e "${2:?--baseline PATH}"); shift 2 ;;
        rates | listing | idle | gaps | failover | deaf | repair | shards | across | creates | five | million | deep | sharing)
            parts+=("$1"); shift ;;
        *) usage_error ;;
    esac
done
[ ${#parts[@]} -gt 0 ] || parts=(rates listing idle gaps repair shards across five million deep sharing)
require jq
set_up dist "$binary"
export DFS_GRACE=0s
# Automatic splits are off, because they would disturb the measurements.
export DFS_SPLIT_ENTRIES=0 DFS_SPLIT_RATE=0

use_memory_dir
clear_memory_dir() { rm -rf "${memory_dir:?}"/*; }

run_bench() { "$dfs" bench "$@" --json >"$work/bench.json"; }

# bench_value PHASE FIELD [NAME]: prints a field of the last `dfs bench` result, or of the one in
# $work/NAME.json, or fails.
bench_value() { jq -e --arg phase "$1" ".[] | select(.phase == \$phase).$2" "$work/${3:-bench}.json"; }

# record_bench FIGURE PHASE FIELD
record_bench() { record "$1" "$(bench_value "$2" "$3")"; }

# --- rates ---

measure_rates() {
    local copy
    mkdir "$memory_dir/small" "$memory_dir/medium"
    head -c 80M /dev/urandom | split -b 4K -a 5 - "$memory_dir/small/f"
    head -c 250M /dev/urandom | split -b 128K -a 5 - "$memory_dir/medium/f"
    for copy in 1 2; do head -c 1G /dev/urandom >"$memory_dir/large$copy"; done
    for _ in $(seq "$rounds"); do
        destroy_cluster
        measure_host

        new_cluster
        run_bench meta --clients 128 --duration 5s
        record_bench "create 1 KiB, 128 clients, per second" create per_second
        record_bench "create 1 KiB, 128 clients, p99 ms" create latency.p99_ms
        record_bench "stat, 128 clients, per second" "stat, linearizable" per_second
        run_bench meta --clients 1 --duration 3s
        record_bench "create, 1 client, median ms" create latency.p50_ms

        new_cluster
        record_rate "put -r of 20,000 files of 4 KiB, per second" 20480 \
            "$dfs" put -q -r "$memory_dir/small" /small
        record_rate "put -r -j 16 of 2,000 files of 128 KiB, per second" 2000 \
            "$dfs" put -q -r -j 16 "$memory_dir/medium" /medium
        for copy in 1 2; do
            record_rate "put 1 GiB, MiB per second" 1024 \
                "$dfs" put -q "$memory_dir/large$copy" "/large$copy"
            record_rate "get 1 GiB, MiB per second" 1024 \
                "$dfs" get -q -f "/large$copy" "$memory_dir/download"
            cmp "$memory_dir/large$copy" "$memory_dir/download"
            rm "$memory_dir/download"
        done
    done
    clear_memory_dir
}

# What the host achieves without dfs. No node may be running: `wait` would wait for it too.
measure_host() {
    record_rate "host: 3 synced copies of 1 GiB, MiB per second and copy" 1024 write_copies
    rm "$work"/copy?
    record_rate "host: 3 synced copies in 16 MiB files, MiB per second and copy" 1024 write_chunked_copies
    rm "$work"/copy?-*
    record_rate "host: 1 GiB to a file in memory, MiB per second" 1024 \
        dd if=/dev/zero of="$memory_dir/copy" bs=256K count=4096 status=none
    rm "$memory_dir/copy"
}

write_copies() {
    local copy
    for copy in 1 2 3; do
        dd if=/dev/zero of="$work/copy$copy" bs=4M count=256 oflag=direct conv=fdatasync status=none &
    done
    wait
}

# Writes as nodes do: random data, one file and one sync per chunk, eight chunks in flight.
write_chunked_copies() {
    local copy
    for copy in 1 2 3; do
        seq 0 16 1023 | xargs -P 8 -I @ dd if="$memory_dir/large1" of="$work/copy$copy-@" \
            bs=1M skip=@ count=16 oflag=direct conv=fdatasync status=none &
    done
    wait
}

# --- listing ---

measure_listing() {
    create_empty_files "$memory_dir/many" 100000
    new_cluster
    "$dfs" put -q -r "$memory_dir/many" /many
    for _ in $(seq $((rounds * 2))); do
        record_seconds "ls -l of 100,000 entries, seconds" "$dfs" ls -l /many >"$work/listing"
        [ "$(wc -l <"$work/listing")" = 100000 ] || fail "the listing is incomplete"
    done
    clear_memory_dir
}

# --- idle ---

measure_idle() {
    new_cluster
    record_idle_usage ""
}

# record_idle_usage SUFFIX: the suffix is part of the figures' names.
record_idle_usage() {
    local seconds=20 before name
    sleep 5
    for _ in $(seq "$rounds"); do
        before=$(cpu_ticks)
        sleep "$seconds"
        record "idle CPU time of three nodes$1, percent of a core" \
            "$(calculate "($(cpu_ticks) - $before) / $(getconf CLK_TCK) / $seconds * 100")"
    done
    for name in "${!node_pid[@]}"; do
        record "idle node$1, RssAnon MiB" "$(node_rss_mib "$name")"
    done
}

# --- gaps ---

measure_gaps() { record_gaps leader follower; }

measure_failover() { record_gaps leader; }

# record_gaps ROLE...
record_gaps() {
    local role signal leader
    for role in "$@"; do
        for signal in KILL STOP; do
            new_cluster
            for _ in $(seq "$tries"); do
                leader=$(unite_leaders)
                case $role in
                    leader) record_gap "$signal" "$leader" "the leader of all groups" ;;
                    follower) record_gap "$signal" $((leader % 3 + 1)) "a follower" ;;
                esac
            done
        done
    done
}

measure_deaf() {
    [ -z "$baseline" ] || dfs=$baseline record_deaf_gaps " (baseline)"
    record_deaf_gaps ""
}

# record_deaf_gaps SUFFIX
record_deaf_gaps() {
    local leader
    new_cluster
    for _ in $(seq "$tries"); do
        leader=$(unite_leaders)
        record_gap deafness "$leader" "the leader of all groups$1"
    done
}

# Makes one node lead both groups, which the last election may have separated, and prints it.
unite_leaders() {
    local leader
    leader=$("$dfs" --json status | jq -e '.shards[] | select(.shard == 0).leader') &&
        "$dfs" shard transfer 1 --to "$leader" >/dev/null && echo "$leader"
}

# record_gap FAULT NODE DESCRIPTION: signals a node or makes it deaf while one client creates files,
# records the highest latency, and brings the node back.
record_gap() {
    local fault=$1 name=$2 bench_pid
    "$dfs" --timeout 20s bench meta --clients 1 --files 1500 --json >"$work/bench.json" 2>"$work/bench.err" &
    bench_pid=$!
    poll 60 0.02 bench_has_started || fail "dfs bench did not start: $(<"$work/bench.err")"
    # Short enough for a host that creates all files in half a second.
    sleep 0.15
    case $fault in
        KILL) kill_node "$name" ;;
        STOP) kill -STOP "${node_pid[$name]}" ;;
        deafness) nft "add table ip deaf; add chain ip deaf input { type filter hook input priority 0; };
            add rule ip deaf input udp dport ${node_address[$name]##*:} drop" ;;
    esac
    wait "$bench_pid" || fail "dfs bench failed: $(<"$work/bench.err")"
    record "longest pause, $fault of $3, ms" \
        "$(jq '[.[] | select(.phase | startswith("create")).latency.max_ms] | max' "$work/bench.json")"
    case $fault in
        KILL) start_node "$name" ;;
        STOP) kill -CONT "${node_pid[$name]}" ;;
        deafness) nft delete table ip deaf ;;
    esac
    wait_until_healthy 60
}

# `dfs bench` works in a directory named /dfs-bench-*.
bench_has_started() { [[ $("$dfs" --json ls / 2>/dev/null) == *dfs-bench* ]]; }

# --- repair ---

measure_repair() {
    local start number missing='.ring.under_replicated - .ring.without_node'
    DFS_OFFLINE_AFTER=5s new_cluster
    DFS_OFFLINE_AFTER=5s join_node 4
    wait_until_healthy 60
    for number in $(seq 7); do
        head -c 1G /dev/urandom >"$work/large"
        "$dfs" put -q "$work/large" "/large$number"
    done
    rm "$work/large"
    wait_until_healthy 120
    record "repair: GiB of chunks on the lost node" "$(du -sm "$work/nodes/4" | awk '{ print $1 / 1024 }')"
    kill_node 4
    start=$(now)
    # Replicas count as missing only after the node has been marked offline.
    poll 60 0.1 status_matches "$missing > 0" || fail "no replicas were reported missing"
    poll 600 0.1 status_matches "$missing == 0" || fail "the repair did not finish"
    record "repair: seconds from the kill, including 5 s of failure detection" "$(seconds_since "$start")"
    "$dfs" fsck >/dev/null || fail "fsck failed after the repair"
}

# --- shards ---

measure_shards() {
    measure_split
    measure_idle_groups
}

measure_split() {
    local number writer_pid
    create_empty_files "$memory_dir/many" 100000
    new_cluster
    "$dfs" mkdir /large
    for number in $(seq 0 9); do "$dfs" put -q -r "$memory_dir/many" "/large/$number"; done
    clear_memory_dir
    rm -f "$work/split-done"
    time_mkdirs >"$work/mkdir-seconds" &
    writer_pid=$!
    sleep 2
    record_seconds "split of 1,000,000 files, seconds" "$dfs" shard split /large >/dev/null
    sleep 2
    touch "$work/split-done"
    wait "$writer_pid"
    record "longest mkdir during the split, seconds" "$(sort -g "$work/mkdir-seconds" | tail -n 1)"
    wait_until_healthy 120
    "$dfs" fsck >/dev/null
}

# Prints the durations of consecutive mkdirs. The longest shows how long the split blocks writes.
time_mkdirs() {
    local start number=0
    until [ -e "$work/split-done" ]; do
        start=$(now)
        "$dfs" mkdir "/large/new$number" >&2
        seconds_since "$start"
        number=$((number + 1))
    done
}

measure_idle_groups() {
    local target groups=2 # The root group and the first shard.
    new_cluster
    for target in 16 200; do
        while [ "$groups" -lt "$target" ]; do
            "$dfs" mkdir "/d$groups"
            "$dfs" shard split "/d$groups" >/dev/null
            groups=$((groups + 1))
        done
        wait_until_healthy 60
        record_idle_usage " with $target groups"
    done
}

# --- across ---

measure_across() {
    local phase
    for _ in $(seq "$rounds"); do
        new_cluster
        run_bench shards --files 10000
        for phase in "mv a file, 1 client" "mv a directory of 1000" "batch of 1000, "{1,8}" shards"; do
            record_bench "$phase, median ms" "$phase" latency.p50_ms
        done
        record_bench "mv a file, 64 clients, per second" "mv a file" per_second
        record_bench "mv a file, 64 clients, max ms" "mv a file" latency.max_ms
        record_create_scaling "empty files"

        new_cluster
        run_bench shards --files 100 --size 1KiB
        record_create_scaling "1 KiB"
    done
}

# record_create_scaling DESCRIPTION: compares the create rates in 16 shards and in one.
record_create_scaling() {
    local one many
    one=$(bench_value "creates, 1 shard" per_second) || fail "dfs bench has no result for 1 shard"
    many=$(bench_value "creates, 16 shards" per_second) || fail "dfs bench has no result for 16 shards"
    record "creates in one shard, $1, per second" "$one"
    record "creates in 16 shards, $1, ratio to one shard" "$(calculate "$many / $one")"
}

# --- creates ---

measure_creates() {
    for _ in $(seq "$rounds"); do
        [ -z "$baseline" ] || dfs=$baseline record_creates baseline " (baseline)"
        record_creates current ""
        [ -z "$baseline" ] || record "create 1 KiB, 128 clients, ratio to the baseline" \
            "$(calculate "$(bench_value create per_second current) / $(bench_value create per_second baseline)")"
    done
}

# record_creates NAME SUFFIX: keeps the result of `dfs bench meta` in $work/NAME.json.
record_creates() {
    new_cluster
    run_bench meta --clients 128 --duration 5s
    record_bench "create 1 KiB, 128 clients$2, per second" create per_second
    mv "$work/bench.json" "$work/$1.json"

    new_cluster
    run_bench shards --files 100 --size 1KiB
    record_create_scaling "1 KiB$2"
}

# --- five ---

measure_five() {
    for _ in $(seq "$rounds"); do
        new_cluster
        join_node 4
        join_node 5
        wait_until_healthy 60
        run_bench meta --clients 128 --duration 5s
        record_bench "five nodes: create 1 KiB, 128 clients, per second" create per_second
        run_bench meta --clients 1 --duration 3s
        record_bench "five nodes: create, 1 client, median ms" create latency.p50_ms
    done
}

# --- million ---

measure_million() {
    local files=1000000 phase
    for _ in $(seq "$rounds"); do
        new_cluster
        run_bench shards --files "$files" --duration 1s
        phase="mv of $files in a shard"
        record_bench "$phase, median ms" "$phase" latency.p50_ms
        record_bench "$phase, max ms" "$phase" latency.max_ms
        phase="mv of $files, as a shard"
        record_bench "$phase, median ms" "$phase" latency.p50_ms
        phase="mv of $files, first time"
        record_bench "$phase, seconds" "$phase" seconds
    done
}

# --- deep ---

# The client is always the binary under test, because `dfs bench` of 0.15 has no `--dir`.
measure_deep() {
    local phase
    for _ in $(seq "$rounds"); do
        if [ -n "$baseline" ]; then
            run_deep_bench "$baseline"
            mv "$work/bench.json" "$work/baseline.json"
        fi
        run_deep_bench "$dfs"
        for phase in create "stat, linearizable"; do
            record_bench "8 deep: $phase, per second" "$phase" per_second
            [ -n "$baseline" ] || continue
            record "8 deep: $phase, ratio to the baseline" \
                "$(calculate "$(bench_value "$phase" per_second) / $(bench_value "$phase" per_second baseline)")"
        done
    done
}

# run_deep_bench BINARY: runs `dfs bench meta` as an ordinary user, on new nodes of that binary.
run_deep_bench() {
    local dir=/1/2/3/4/5 # `dfs bench meta` adds three levels.
    dfs=$1 new_cluster
    "$1" login "${node_address[1]}" --token "$("$1" token create -q --user ann)" --identity "$work/.config/ann" >/dev/null
    "$1" mkdir -p "$dir"
    "$1" chown ann "$dir"
    if [ "$1" = "$dfs" ]; then
        # A shard checks permissions only once it knows that all nodes do.
        "$dfs" mkdir --mode 700 /private
        poll 60 0.1 is_denied_to_ann ls /private || fail "permissions are not checked"
    fi
    run_bench meta --identity "$work/.config/ann" --dir "$dir" --clients 128 --duration 5s
}

# is_denied_to_ann ARGUMENT...
is_denied_to_ann() {
    local status=0
    "$dfs" --identity "$work/.config/ann" "$@" >/dev/null 2>&1 || status=$?
    [ "$status" = 5 ]
}

# --- sharing ---

measure_sharing() {
    local level
    for _ in $(seq "$rounds"); do
        new_cluster
        run_bench sharing --clients 64 --files 200000 --duration 5s
        record_bench "sharing: create 1 KiB, 64 clients, per second" create per_second
        record_ratio "sharing: lock and unlock, ratio to creates" "lock and unlock" create per_second
        record_bench "sharing: change to watcher, median ms" "change to watcher" latency.p50_ms
        record_ratio "sharing: change to watcher, ratio to the median of one create" \
            "change to watcher" "create, 1 client" latency.p50_ms
        record_ratio "sharing: creates with 1,010 watchers, ratio to none" "create, watched" create per_second
        record_bench "sharing: reading watchers behind at the end, seconds" "watchers catch up" seconds
        for level in follower bounded; do
            record_ratio "sharing: $level stats, ratio to the leader's" "stat, $level" "stat, linearizable" per_second
        done
    done
}

# record_ratio FIGURE PHASE OTHER-PHASE FIELD
record_ratio() { record "$1" "$(calculate "$(bench_value "$2" "$4") / $(bench_value "$3" "$4")")"; }

for part in "${parts[@]}"; do
    echo "measuring: $part" >&2
    "measure_$part"
done
destroy_cluster
print_figures
