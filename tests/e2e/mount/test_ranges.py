"""Mounts of a directory that is divided by name range."""

import fcntl
import os

import pytest

from e2e.harness import RENAME_EXCHANGE, errno_of, opened, renameat2, run, until


@pytest.fixture
def cluster(new_cluster):
    return new_cluster(nodes=1)


def divide(cluster, top):
    for name in "gtm":
        cluster.dfs("shard", "split", top, "--at", name)


def test_two_mounts_see_the_changes_in_all_ranges(cluster, remote, new_mount):
    here = new_mount().path / "d"
    (here / "u").mkdir(parents=True)
    there = new_mount(remote=f"{remote}/d").path
    for name in ("a", "h", "u/x", "z"):
        (here / name).write_text(name)
    inode = (here / "a").stat().st_ino
    assert sorted(os.listdir(there)) == list("ahuz")
    divide(cluster, f"{remote}/d")
    os.utime(here, (1, 1))
    until(lambda: there.stat().st_mtime == 1, "the time is set")
    (here / "u").rename(here / "n")
    until(lambda: there.stat().st_mtime > 1, "a range changes the time")
    (here / "a").rename(here / "y")
    assert (here / "y").stat().st_ino == inode
    until(lambda: sorted(os.listdir(there)) == list("hnyz"), "the renames are seen")
    assert errno_of(here.rmdir) == "ENOTEMPTY"
    renameat2(here / "h", here / "z", RENAME_EXCHANGE)
    assert [(there / name).read_text() for name in ("h", "n/x", "y", "z")] == ["z", "u/x", "a", "h"]
    run("rm", "-r", here)
    cluster.dfs("fsck")


def test_a_rename_between_ranges_needs_no_permission_on_the_renamed_directory(cluster, remote, new_mount):
    cluster.dfs("chmod", "777", remote)
    cluster.dfs("mkdir", "--mode", "700", f"{remote}/a", f"{remote}/z")
    divide(cluster, remote)
    top = new_mount(user="ann").path
    (top / "a").rename(top / "h")
    renameat2(top / "h", top / "z", RENAME_EXCHANGE)
    assert sorted(os.listdir(top)) == ["h", "z"]


def test_an_open_file_keeps_its_lock_across_splits_and_renames(cluster, remote, new_mount):
    here, there = new_mount().path, new_mount().path
    (here / "z").touch()
    with opened(here / "z", os.O_RDWR) as held, opened(there / "z", os.O_RDWR) as other:
        fcntl.flock(held, fcntl.LOCK_EX)
        os.write(held, b"before")
        divide(cluster, remote)
        assert errno_of(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"
        (here / "z").rename(here / "h")
        assert errno_of(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"
        os.write(held, b" after")
        fcntl.flock(held, fcntl.LOCK_UN)
        fcntl.flock(other, fcntl.LOCK_EX)
    assert (there / "h").read_text() == "before after"
