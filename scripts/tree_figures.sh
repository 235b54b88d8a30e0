#!/usr/bin/env bash
# Measures sync, append, cp and sparse files on three nodes, with what each is compared to. Prints
# the median, minimum and maximum of each figure.
#
# Usage: scripts/tree_figures.sh [ROUNDS] [BINARY] [ROW...]
#
#   ROUNDS   number of runs (default: 5)
#   BINARY   the dfs binary (default or empty: $DFS, else a build with the `dist` profile)
#   ROW      sync     an unchanged tree of 100,000 files, both ways, against a local `rsync -a`
#            append   1 KiB to a file of 10 GiB, against a create of 1 KiB
#            copy     `cp -r` of 2,000 distinct files of 1 MiB to another shard; also runs with 0.13
#            sparse   put and get of a 100 GiB file that has 1 MiB of data, and the bytes stored
#            (default: all)
#
# SHRINK=N divides the sizes by N, to try the script. Needs jq, rsync and 10 GB in $TMPDIR.

. "$(dirname "$0")/lib.sh"

rounds=${1:-5}
shrink=${SHRINK:-1}
rows=("${@:3}")
[ "${#rows[@]}" -gt 0 ] || rows=(sync append copy sparse)
[[ $rounds =~ ^[1-9][0-9]*$ && $shrink =~ ^[1-9][0-9]*$ ]] || usage_error
for row in "${rows[@]}"; do
    [[ $row =~ ^(sync|append|copy|sparse)$ ]] || usage_error
done
require jq
require rsync
set_up dist "${2:-}"

# shrunk NUMBER: prints the number divided by SHRINK, rounded up.
shrunk() { echo $((($1 + shrink - 1) / shrink)); }

# record_ratio FIGURE MEASURED REFERENCE: records the quotient of the latest samples of two figures.
record_ratio() {
    record "$1" "$(calculate "$(tail -n 1 "$work/samples/$2") / $(tail -n 1 "$work/samples/$3")")"
}

# sync_unchanged SRC DST
sync_unchanged() { "$dfs" --json sync -a "$1" "$2" >"$work/sync.json"; }

# Directories of 100 files of 100 bytes.
measure_sync() {
    local dirs dir way
    dirs=$(shrunk 1000)
    for dir in $(seq "$dirs"); do
        dir=$work/data/tree/$((dir % 32))/$dir
        mkdir -p "$dir"
        head -c 10000 /dev/urandom | split -b 100 -d - "$dir/a-file-with-a-longer-name-"
    done
    rsync -a "$work/data/tree/" "$work/data/mirror"
    record_seconds sync-first-push_seconds "$dfs" sync -a -q "$work/data/tree" dfs:/tree
    # rsync leaves the time of a directory alone if it differs by less than a second.
    "$dfs" sync -a -q dfs:/tree "$work/data/mirror"
    sync
    for _ in $(seq "$rounds"); do
        record_seconds sync-unchanged-rsync_seconds rsync -a "$work/data/tree/" "$work/data/mirror"
        for way in push pull; do
            case $way in
                push) set -- "$work/data/tree" dfs:/tree ;;
                pull) set -- dfs:/tree "$work/data/mirror" ;;
            esac
            record_seconds "sync-unchanged-${way}_seconds" sync_unchanged "$@"
            jq -e ".unchanged == $dirs * 100 and .updated == 0" "$work/sync.json" >/dev/null ||
                fail "the $way changed something: $(<"$work/sync.json")"
            record_ratio "sync-unchanged-${way}_times-rsync" \
                "sync-unchanged-${way}_seconds" sync-unchanged-rsync_seconds
        done
    done
}

# The large file is one part of 16 MiB, concatenated by reference. Each sample is a whole process.
measure_append() {
    local parts=() index
    head -c 16M /dev/urandom | "$dfs" put -q - /part
    for _ in $(seq "$(shrunk 640)"); do parts+=(/part); done
    "$dfs" concat -q "${parts[@]}" /large
    for index in $(seq $((rounds * 20))); do
        head -c 1K /dev/urandom >"$work/data/small"
        record_seconds append-reference-create_seconds "$dfs" put -q "$work/data/small" "/new-$index"
        head -c 1K /dev/urandom >"$work/data/small"
        record_seconds append-1-KiB_seconds "$dfs" append -q "$work/data/small" /large
        record_ratio append-1-KiB_times-create append-1-KiB_seconds append-reference-create_seconds
    done
}

# Each round copies to a new shard, which has no reference to the chunks yet.
measure_copy() {
    local round
    mkdir "$work/data/files"
    head -c "$(shrunk 2000)M" /dev/urandom | split -b 1M -d -a 4 - "$work/data/files/"
    "$dfs" put -r -q "$work/data/files" /files
    sync
    for round in $(seq "$rounds"); do
        "$dfs" mkdir "/shard-$round"
        "$dfs" shard split "/shard-$round" >/dev/null
        record_seconds cp-r-to-another-shard_seconds "$dfs" cp -r -q /files "/shard-$round/files"
    done
}

stored_bytes() { "$dfs" --json status | jq '[.nodes[].chunk_bytes] | add'; }

# Each round has new data, in 16 runs of 64 KiB, so that nothing is deduplicated.
measure_sparse() {
    local file=$work/data/sparse mib round run before
    mib=$(shrunk 102400)
    for round in $(seq "$rounds"); do
        rm -f "$file" "$file.copy"
        truncate -s "${mib}M" "$file"
        for run in $(seq 0 15); do
            dd if=/dev/urandom of="$file" bs=64K count=1 seek=$((run * mib)) conv=notrunc status=none
        done
        before=$(stored_bytes)
        record_seconds sparse-put_seconds "$dfs" put -q "$file" "/sparse-$round"
        record_seconds sparse-get_seconds "$dfs" get -q "/sparse-$round" "$file.copy"
        poll 60 0.1 status_matches "[.nodes[].chunk_bytes] | add >= $before + 3 * 1048576" ||
            fail "the status does not count the chunks"
        record sparse-stored-on-all-nodes_MiB "$(calculate "($(stored_bytes) - $before) / 1048576")"
        record sparse-download-allocated_MiB "$(du -m "$file.copy" | cut -f 1)"
    done
}

for row in "${rows[@]}"; do
    echo "row $row" >&2
    new_cluster
    mkdir "$work/data"
    "measure_$row"
    rm -rf "$work/data"
done
print_figures
