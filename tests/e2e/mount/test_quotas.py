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
    with open(top / "b", "wb", buffering=0) as file:
        assert errno_of((top / "c").mkdir) == errno.EDQUOT
        file.write(b"b")
        assert errno_of(os.fsync, file) == errno.EDQUOT
        (top / "a").unlink()
    assert cluster.dfs("cat", f"{remote}/b").stdout == b"b"
    assert errno_of((top / "c").write_bytes, b"c" * MIB) == errno.EDQUOT


def test_writes_beyond_the_quota_fail_before_the_file_is_closed(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "1GiB")
    with open(new_mount("--dirty-size", "64MiB").path / "a", "wb", buffering=0) as file:
        file.seek(1024 * MIB)
        assert errno_of(file.writelines, [b"a" * MIB] * 256) == errno.EDQUOT
        file.truncate(0)


def test_a_file_that_is_spilled_before_its_commit_counts_once(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "100MiB")
    (new_mount("--dirty-size", "64MiB").path / "a").write_bytes(b"a" * 96 * MIB)
    assert cluster.json("quota", "get", remote)["quotas"][0]["current_bytes"] == 96 * MIB


def test_statfs_shows_the_quota(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "8MiB", "--entries", "10")
    cluster.dfs("put", "-", f"{remote}/a", input=b"a" * 2 * MIB)
    stats = os.statvfs(new_mount().path)
    assert (stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize) == (8 * MIB, 6 * MIB)
    assert (stats.f_files, stats.f_ffree) == (10, 9)
