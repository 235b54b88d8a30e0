#!/usr/bin/env bash
# Builds dfs, starts a node on an empty directory, stores a directory tree, lists it, reads it back
# and compares the files. Leaves nothing behind except the build.
#
# Usage: scripts/demo.sh [DIRECTORY]
#
#   DIRECTORY   the tree to store (default: the libraries of the Rust toolchain)
#
# DFS names a dfs binary to use instead of a release build.

. "$(dirname "$0")/lib.sh"

tree=${1:-}
if [ -z "$tree" ]; then
    . scripts/setup.sh
    tree=$(rustc --print sysroot)/lib
fi
[ -d "$tree" ] || fail "$tree is not a directory"
tree=$(cd "$tree" && pwd)
set_up release

run() {
    echo "+ dfs $*"
    "$dfs" "$@"
}

checksums() { (cd "$1" && find . -type f | sort | xargs -r -d '\n' b2sum); }

start_node 1
echo "node ${node_id[1]} is ready at ${node_address[1]}"
run put -r "$tree" /demo
run ls -l /demo
run du -h /demo
run get -r /demo "$work/download"
diff <(checksums "$tree") <(checksums "$work/download")
run rm -r /demo
run status
stop_node 1
echo "stored, listed and read back: all files are identical"
