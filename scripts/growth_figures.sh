#!/usr/bin/env bash
# Measures how the cost of a create grows with the namespace, on three nodes. Two clients create empty
# files with random names in 2,000 directories, in batches of 5,000. Prints a Markdown table with a row
# for each step.
#
# Usage: scripts/growth_figures.sh [--steps N] [--files N] [--binary PATH] [--baseline PATH]
#
#   --steps N         number of steps (default: 8)
#   --files N         files in each step, a multiple of 5,000 (default: 500000)
#   --binary PATH     the dfs binary (default: $DFS, else a build with the `dist` profile)
#   --baseline PATH   an older binary, 0.13.1 or later, to measure too
#
# The memory is the largest RssAnon of a node after the step. The database and the bytes written to
# disk during the step are those of node 1. Needs jq and 10 GB in $TMPDIR, which must be on a disk.

. "$(dirname "$0")/lib.sh"

readonly BATCH_FILES=5000 CLIENTS=2
readonly PARENTS=40 CHILDREN=50 # The directories are /t/PARENT/CHILD.

steps=8 files=500000 binary='' baseline=''
while [ $# -gt 0 ]; do
    case $1 in
        --steps) steps=${2:?--steps N}; shift 2 ;;
        --files) files=${2:?--files N}; shift 2 ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        --baseline) baseline=$(realpath -e "${2:?--baseline PATH}"); shift 2 ;;
        *) usage_error ;;
    esac
done
[[ $steps =~ ^[1-9][0-9]*$ && $files =~ ^[1-9][0-9]*$ ]] || usage_error
((files % BATCH_FILES == 0)) || usage_error
require jq
set_up dist "$binary"

# Writes the batches of one step. Of seven random 16-bit numbers, one selects the directory and the
# others make a name of 24 bytes.
write_batches() {
    rm -f "$memory_dir"/*
    od -An -v -t u2 -w14 -N $((files * 14)) /dev/urandom |
        awk -v parents=$PARENTS -v children=$CHILDREN '{
            printf "{\"op\":\"put\",\"path\":\"/t/%d/%d/%04x%04x%04x%04x%04x%04x\",\"data\":\"\"}\n",
                $1 % parents, int($1 / parents) % children, $2, $3, $4, $5, $6, $7
        }' | split -l $BATCH_FILES -a 5 - "$memory_dir/batch-"
}

bytes_written() { awk '/^write_bytes/ { print $2 }' "/proc/${node_pid[1]}/io"; }

# run_step NUMBER: prints its row.
run_step() {
    local entries=$(($1 * files)) start seconds written
    write_batches
    start=$(now) written=$(bytes_written)
    printf '%s\n' "$memory_dir"/batch-* | xargs -P $CLIENTS -n 1 "$dfs" -q batch >/dev/null ||
        fail "a batch has failed"
    seconds=$(seconds_since "$start")
    printf '| %s | %d | %d | %d | %d | %d |\n' "$("$dfs" --version)" "$entries" \
        "$(calculate "int($files / $seconds)")" "$(largest_rss_mib)" \
        $(($(du -sk "$work/nodes/1/meta" | cut -f 1) * 1024 / entries)) \
        $((($(bytes_written) - written) / files))
}

measure() {
    local number step directories=()
    for ((number = 0; number < PARENTS * CHILDREN; number++)); do
        directories+=("/t/$((number / CHILDREN))/$((number % CHILDREN))")
    done
    new_cluster
    "$dfs" mkdir -p "${directories[@]}"
    for step in $(seq "$steps"); do run_step "$step"; done
    destroy_cluster
}

use_memory_dir
echo "| binary | entries | creates per second | a node's memory, MiB | database, bytes per entry" \
    "| bytes written per create |"
echo '|---|---|---|---|---|---|'
[ -z "$baseline" ] || dfs=$baseline measure
measure
