"""A mount of a directory that has a quota."""

import errno
import os

import pytest

from e2e.harness import MIB


def errno_of(call, *args):
    with pytest.raises(OSError) as raised:
        call(*args)
    return raised.value.errno


def test_a_full_quota_gives_edquot_until_something_is_removed(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "1MiB", "--entries", "2")
    top = new_mount().path
    (top / "a").write_bytes(b"a" * MIB)
    (top / "b").write_bytes(b"")
    assert errno_of((top / "c").mkdir) == errno.EDQUOT
    assert errno_of((top / "b").write_bytes, b"b") == errno.EDQUOT
    (top / "a").unlink()
    (top / "c").write_bytes(b"c")
    assert cluster.dfs("cat", f"{remote}/c").stdout == b"c"


def test_statfs_shows_the_quota(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "8MiB", "--entries", "10")
    cluster.dfs("put", "-", f"{remote}/a", input=b"a" * 2 * MIB)
    stats = os.statvfs(new_mount().path)
    assert (stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize) == (8 * MIB, 6 * MIB)
    assert (stats.f_files, stats.f_ffree) == (10, 9)
