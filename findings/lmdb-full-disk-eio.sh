#!/usr/bin/env bash
# LMDB reports a full disk as an I/O error, unless the disk was full before the write began.
#
# Version:   LMDB 0.9.31, as bundled with the Python package lmdb 1.6.2.
# Expected:  a commit that does not fit on the disk fails with ENOSPC.
# Behaviour: the kernel writes the pages that fit and returns a short count. LMDB does not write the
#            rest, which would give ENOSPC, and returns EIO instead. A program cannot tell that from
#            a failed disk. The environment is intact, and commits again once there is space.
# Output:
#     disk was full before the commit: No space left on device
#     disk fills during the commit: Input/output error
#     after freeing space: committed
#
# dfs stops on an I/O error, so it tells the two apart by trying an allocation: see `is_short_write`
# in src/env/real/lmdb/mod.rs. Needs python3 and unshare. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" lmdb==1.6.2
mkdir "$work/disk"

cat >"$work/commit.py" <<'PYTHON'
import os, sys
import lmdb

disk = sys.argv[1]
assert lmdb.version() == (0, 9, 31), lmdb.version()
env = lmdb.open(f"{disk}/db", map_size=1 << 30)


def leave_free(size):
    with open(f"{disk}/filler", "wb") as filler:
        status = os.statvfs(disk)
        filler.write(bytes(status.f_bavail * status.f_frsize - size))


def commit(label):
    try:
        with env.begin(write=True) as txn:
            for key in range(1000):
                txn.put(b"%08d" % key, bytes(1000))
        print(f"{label}: committed")
    except lmdb.Error as error:
        print(f"{label}: {str(error).rpartition(': ')[2]}")


leave_free(0)
commit("disk was full before the commit")
leave_free(100 << 10)
commit("disk fills during the commit")
os.remove(f"{disk}/filler")
commit("after freeing space")
PYTHON

# shellcheck disable=SC2016 # The inner shell expands $1.
seen=$(PYTHONPATH=$work/packages unshare -rm sh -c \
    'mount -t tmpfs -o size=8m none "$1/disk" && python3 "$1/commit.py" "$1/disk"' sh "$work")
echo "$seen"
[ "$seen" = "$(sed -n 's/^#     \([a-z]\)/\1/p' "$0")" ]
