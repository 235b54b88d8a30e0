#!/usr/bin/env bash
# Builds dfs and starts three nodes with `dfs demo`. Stores a directory tree, kills the leader in the
# middle of the upload, reads the tree back from the two other nodes and compares every file. Leaves
# nothing behind except the build.
#
# Usage: scripts/demo.sh [DIRECTORY]
#
#   DIRECTORY   the tree to store (default: the libraries of the Rust toolchain)
#
# DFS names a dfs binary to use instead of building one. $TMPDIR needs 3 GB of free space, plus
# four times the size of the tree.

. "$(dirname "$0")/lib.sh"

# The upload is slowed down to last this long, so that it has a middle even on a fast machine.
readonly UPLOAD_SECONDS=8

tree=${1:-}
if [ -z "$tree" ]; then
    . scripts/setup.sh
    tree=$(rustc --print sysroot)/lib
fi
[ -d "$tree" ] || fail "$tree is not a directory"
tree=$(cd "$tree" && pwd)
# /tmp is often in memory.
export TMPDIR=${TMPDIR:-/var/tmp}
set_up demo

heading() { printf '\n== %s\n' "$*"; }

run() {
    echo "+ dfs $*"
    "$dfs" "$@"
}

checksums() { (cd "$1" && find . -type f -print0 | sort -z | xargs -r -0 b2sum); }

demo_is_ready() {
    kill -0 "$demo" 2>/dev/null || fail "dfs demo has ended"
    grep -qx ready "$work/demo.out"
}

heading "Starting three nodes"
echo "+ dfs demo"
: >"$work/demo.out"
TMPDIR=$work "$dfs" demo --restart-after 24h >"$work/demo.out" 2>"$work/logs/demo" &
demo=$!
poll 120 0.05 demo_is_ready || fail "dfs demo is not ready"
sed '/^$/,$d' "$work/demo.out"
eval "$(grep '^  export DFS_' "$work/demo.out")"

read -r files bytes < <(find "$tree" -type f -printf '%s\n' | awk '{ sum += $1 } END { printf "%d %.0f\n", NR, sum }')
[ "$bytes" -ge $((1 << 20)) ] || fail "$tree holds less than 1 MiB, too little to interrupt its upload"
heading "Storing $files files with $((bytes >> 20)) MiB, at a rate that takes $UPLOAD_SECONDS seconds"
run put -r --no-progress --bwlimit "$((bytes / UPLOAD_SECONDS >> 10))KiB" "$tree" /tree &
upload=$!
sleep $((UPLOAD_SECONDS * 3 / 8))

stored=$("$dfs" find /tree --type f | wc -l)
[[ $("$dfs" --json status) =~ \"prefix\":\"/\",[^}]*\"leader\":([0-9]+) ]] || fail "/ has no leader"
leader=${BASH_REMATCH[1]}
pid=$(awk -v node="$leader" '$1 == node { print $4 }' "$work/demo.out")
heading "$stored of $files files are stored. Killing node $leader, the leader"
echo "+ kill -9 $pid"
kill -9 "$pid"
if [ "$stored" -ge "$files" ] || ! kill -0 "$upload" 2>/dev/null; then
    fail "the upload ended before the leader was killed; name a larger tree"
fi
wait "$upload" || fail "the upload failed"

heading "The upload has finished without node $leader"
run status

heading "Reading everything back from the two other nodes"
run get -r /tree "$work/download"
diff <(checksums "$tree") <(checksums "$work/download") || fail "the files differ"

kill "$demo"
wait "$demo"
heading "All $files files are identical, although the leader was killed during the upload"
echo "To try it yourself, with the web console: $dfs demo"
