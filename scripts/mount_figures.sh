#!/usr/bin/env bash
# Measures a mount of three nodes: a large file against `dfs put` and `dfs get`, and the memory of
# the mount. Prints the median, minimum and maximum of each figure.
#
# Usage: scripts/mount_figures.sh [ROUNDS] [BINARY] [FIGURE...]
#
#   ROUNDS   number of runs of `large` (default: 3)
#   BINARY   the dfs binary (default or empty: $DFS, else a build with the `dist` profile)
#   FIGURE   large    write 1 GiB with fsync, and read it through a new mount; as root, the
#                     machine's page cache is dropped before each read
#            memory   the highest RssAnon of a mount with a cache of 64 MiB that walks 1,000,000
#                     files, then writes 10 GiB, and reads 1 GiB of them
#            (default: both)
#
# LARGE_MIB, FILES and WRITE_GIB set other sizes, to try the script. Needs FUSE, jq and 12 GB in
# $TMPDIR. To save space, the 10 GiB are ten files with the same content, which the nodes store once.

. "$(dirname "$0")/lib.sh"

readonly CACHE_MIB=64
readonly BATCH_FILES=5000 # With their directories, within the limit of `dfs batch`.

rounds=${1:-3}
figures=("${@:3}")
[ "${#figures[@]}" -gt 0 ] || figures=(large memory)
large_mib=${LARGE_MIB:-1024} files=${FILES:-1000000} write_gib=${WRITE_GIB:-10}
for number in "$rounds" "$large_mib" "$files" "$write_gib"; do
    [[ $number =~ ^[1-9][0-9]*$ ]] || usage_error
done
for figure in "${figures[@]}"; do
    [[ $figure =~ ^(large|memory)$ ]] || usage_error
done
require jq
command -v fusermount3 >/dev/null || fail "fusermount3 is missing; install the package fuse3"
set_up dist "${2:-}"
mnt=$work/mnt
mkdir "$mnt"

# start_mount [FLAG...]: mounts / at $mnt, and sets $mount_pid.
start_mount() {
    : >"$work/mount.out"
    "$dfs" mount "$@" / "$mnt" >"$work/mount.out" 2>>"$work/logs/mount" &
    mount_pid=$!
    poll 60 0.05 grep -q '^ready ' "$work/mount.out" || fail "the mount is not ready after 60 s"
}

stop_mount() {
    kill "$mount_pid"
    wait "$mount_pid" || fail "the mount has failed"
}

detach_mount() { fusermount3 -uz "$mnt" 2>/dev/null; }
on_exit detach_mount

drop_page_cache() {
    sync
    if [ -w /proc/sys/vm/drop_caches ]; then echo 3 >/proc/sys/vm/drop_caches; fi
}

# seconds COMMAND...: runs the command and prints its duration.
seconds() {
    local start
    start=$(now)
    "$@" >/dev/null || fail "$* has failed"
    seconds_since "$start"
}

# compare FIGURE NATIVE-SECONDS MOUNT-SECONDS
compare() {
    record "large-$1-native_MiB-per-s" "$(calculate "$large_mib / $2")"
    record "large-$1-mount_MiB-per-s" "$(calculate "$large_mib / $3")"
    record "large-$1-mount_times-native" "$(calculate "$2 / $3")"
}

# Each write has a cluster of its own, because nodes do not store equal chunks again. Both reads
# drop the data, so that no local disk takes part.
measure_large() {
    local put get write read
    head -c "${large_mib}M" /dev/urandom >"$work/content"
    for _ in $(seq "$rounds"); do
        new_cluster
        cat "$work/content" >/dev/null
        sync
        put=$(seconds "$dfs" put -q "$work/content" /large)
        drop_page_cache
        get=$(seconds "$dfs" get -q /large -)

        new_cluster
        start_mount
        cat "$work/content" >/dev/null
        sync
        write=$(seconds dd if="$work/content" of="$mnt/large" bs=1M conv=fsync status=none)
        stop_mount
        drop_page_cache
        start_mount
        read=$(seconds dd if="$mnt/large" bs=1M status=none)
        cmp "$work/content" "$mnt/large" || fail "the file was not stored as it was written"
        stop_mount

        compare write "$put" "$write"
        compare read "$get" "$read"
    done
}

# Creates $files empty files, 1,000 in each directory.
fill() {
    local first
    "$dfs" mkdir /tree
    for ((first = 0; first < files; first += BATCH_FILES)); do
        awk -v first="$first" -v end=$((first + BATCH_FILES < files ? first + BATCH_FILES : files)) 'BEGIN {
            for (n = first; n < end; n++) {
                if (n % 1000 == 0) printf "{\"op\":\"mkdir\",\"path\":\"/tree/%d\"}\n", n / 1000
                printf "{\"op\":\"put\",\"path\":\"/tree/%d/a-source-file-%07d.c\",\"data\":\"\"}\n", n / 1000, n
            }
        }' | "$dfs" batch - >/dev/null
    done
}

# `-size` makes find stat each file.
walk() { [ "$(find "$mnt/tree" -type f -size 0 | wc -l)" = "$files" ]; }

write_and_read() {
    local number
    for number in $(seq "$write_gib"); do
        dd if="$work/content" of="$mnt/large-$number" bs=1M status=none
    done
    cmp "$work/content" "$mnt/large-1"
}

# record_peak FIGURE COMMAND...: records the mount's highest memory while the command runs.
record_peak() {
    local job peak=0 rss
    record_seconds "memory-$1_seconds" "${@:2}" &
    job=$!
    while kill -0 "$job" 2>/dev/null; do
        sleep 0.1
        rss=$(awk '/RssAnon/ { print int($2 / 1024) }' "/proc/$mount_pid/status")
        peak=$((rss > peak ? rss : peak))
    done
    wait "$job" || fail "$2 has failed"
    record "memory-$1-peak-beyond-cache_MiB" $((peak - CACHE_MIB))
}

measure_memory() {
    new_cluster
    fill
    head -c 1G /dev/urandom >"$work/content"
    start_mount --cache-size "${CACHE_MIB}MiB"
    record_peak "1-walk-$files-files" walk
    record_peak "2-write-$write_gib-GiB" write_and_read
    stop_mount
}

for figure in "${figures[@]}"; do
    echo "measuring: $figure" >&2
    "measure_$figure"
done
print_figures
