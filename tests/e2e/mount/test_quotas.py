"""A mount of a directory that has a quota."""

import contextlib
import errno
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from e2e.harness import MIB, as_user, opened, until

# Another user may be unable to reach the interpreter of the tests.
SYSTEM_PYTHON = "/usr/bin/python3"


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
        assert errno_of(file.write, b"b") == errno.EDQUOT
        assert errno_of(file.truncate, 1) == errno.EDQUOT
        (top / "a").unlink()
        file.write(b"b")
    assert cluster.dfs("cat", f"{remote}/b").stdout == b"b"
    assert errno_of((top / "c").write_bytes, b"c" * MIB) == errno.EDQUOT


def test_the_open_files_below_a_quota_share_its_room(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "10")
    cluster.dfs("mkdir", f"{remote}/d")
    top = new_mount().path
    with open(top / "a", "wb", buffering=0) as first, open(top / "d/b", "wb", buffering=0) as second:
        first.write(b"123456")
        assert errno_of(second.write, b"12345") == errno.EDQUOT
        second.write(b"1234")
        assert errno_of(first.write, b"7") == errno.EDQUOT
        os.pwrite(first.fileno(), b"abc", 0)
    assert cluster.dfs("cat", f"{remote}/a").stdout == b"abc456"
    assert cluster.dfs("cat", f"{remote}/d/b").stdout == b"1234"


def test_a_save_that_is_refused_leaves_the_old_content(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "10")
    mount = new_mount()
    (mount.path / "a").write_bytes(b"old")
    assert errno_of((mount.path / "a").write_bytes, b"n" * 11) == errno.EDQUOT
    until(lambda: (mount.path / "a").read_bytes() == b"old", "the mount has released the file")
    assert cluster.dfs("cat", f"{remote}/a").stdout == b"old"
    assert mount.metric("dfs_mount_conflict_copies_total") == 0
    (mount.path / "a").write_bytes(b"n" * 10)


def test_a_reader_keeps_no_refused_save_pending(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--bytes", "10")
    mount = new_mount()
    (mount.path / "a").write_bytes(b"old")
    with opened(mount.path / "a", os.O_RDONLY):
        assert errno_of((mount.path / "a").write_bytes, b"n" * 11) == errno.EDQUOT
        until(lambda: (mount.path / "a").read_bytes() == b"old", "the mount has dropped the truncation")
        with open(mount.path / "a", "ab") as file:
            file.write(b"+")
    assert cluster.dfs("cat", f"{remote}/a").stdout == b"old+"


def test_a_writer_that_ignores_its_errors_stops_no_other(cluster, remote, new_mount):
    mount = new_mount("--dirty-size", "4MiB", "--conflicts-size", "8MiB")
    (mount.path / "full").mkdir()
    with opened(mount.path / "full/f", os.O_RDWR | os.O_CREAT) as fd:
        (mount.path / "full/f").unlink()
        cluster.dfs("quota", "set", f"{remote}/full", "--bytes", "1")
        for number in range(100):
            with contextlib.suppress(OSError):
                os.pwrite(fd, os.urandom(MIB // 2), number * MIB // 2)
        (mount.path / "free").write_bytes(b"saved")
    assert cluster.dfs("cat", f"{remote}/free").stdout == b"saved"


@pytest.mark.slow
def test_a_rescue_during_an_outage_replaces_no_better_copy_and_is_completed(new_cluster, new_mount):
    cluster = new_cluster(1)
    mount = new_mount("--dirty-size", "1MiB", "--cache-size", "1MiB", "--timeout", "3s", cluster=cluster)
    data = os.urandom(3 * MIB)
    fd = os.open(mount.path / "f", os.O_WRONLY | os.O_CREAT)
    os.ftruncate(fd, 20 * MIB)
    os.fsync(fd)
    # Starting a process closes the descriptor there, which commits. So that comes before the write.
    script = 'read -r; echo theirs | "$@" put --overwrite - /f && "$@" quota set / --bytes 100'
    command = ["bash", "-c", script, "-", *cluster.command()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=cluster.env) as other:
        os.write(fd, data)
        other.communicate(b"\n")
    assert errno_of(os.fsync, fd) == errno.EIO
    cluster.nodes[0].process.send_signal(signal.SIGSTOP)
    os.write(fd, b"more")
    assert errno_of(os.close, fd) == errno.EIO
    copies = {it["state"]: it["content"].startswith(data) for it in mount.rescue_copies()}
    assert copies.items() >= {"partial": True, "incomplete": False}.items()
    cluster.nodes[0].process.send_signal(signal.SIGCONT)
    until(lambda: mount.metric("dfs_mount_open_files") == 0, "the file is saved and released")
    assert [it["content"].startswith(data + b"more") for it in mount.rescue_copies()] == [True]


@pytest.mark.root
def test_the_quota_of_one_user_of_a_shared_mount_stops_no_other(new_cluster, new_mount):
    cluster = new_cluster(nodes=1)
    cluster.dfs("user", "add", "ann", "--uid", "4000")
    cluster.dfs("quota", "set", "--user", "ann", "--bytes", "1MiB")
    top = new_mount("--allow-other", "--dirty-size", "8MiB", cluster=cluster).path
    top.chmod(0o777)
    with open(top / "video", "wb", buffering=0) as video:
        os.fchown(video.fileno(), 4000, 4000)
        video.write(b"v" * MIB)
        assert errno_of(video.write, b"v") == errno.EDQUOT
        as_user(4001, (top / "notes").write_bytes, b"n" * 16 * MIB)
    assert [cluster.json("stat", name)["size"] for name in ["/video", "/notes"]] == [MIB, 16 * MIB]


# A process of its own, because each child of the test would close the descriptor, which commits.
APPENDER = """
import os, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
os.write(fd, sys.argv[2].encode())
print(flush=True)
input()
try:
    os.close(fd)
except OSError as error:
    sys.exit(error.errno)
"""


def test_bytes_that_lose_a_race_for_a_quota_get_a_copy_each(cluster, remote, new_mount):
    mount = new_mount()
    (mount.path / "log").touch()
    for count, line in enumerate([b"one", b"two", b"three"], 1):
        cluster.dfs("quota", "set", remote, "--bytes", "1MiB")
        command = [sys.executable, "-c", APPENDER, mount.path / "log", line]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            writer.stdout.readline()
            cluster.dfs("quota", "set", remote, "--bytes", "0")
            writer.communicate(b"\n")
        assert writer.returncode == errno.EDQUOT
        until(lambda count=count: mount.log().count("saved the content on this") == count, "it is saved")
    assert [it["content"] for it in mount.rescue_copies()] == [b"one", b"two", b"three"]


@pytest.mark.root
@pytest.mark.parametrize(("size", "mode"), [(3 * MIB, 0o666), (100, 0o622)], ids=["large", "unreadable"])
def test_a_writer_gets_a_copy_of_the_changed_bytes_alone(cluster, remote, new_mount, size, mode):
    mount = new_mount("--allow-other")
    (mount.path / "log").write_bytes(b"x" * size)
    (mount.path / "log").chmod(mode)
    mount.path.chmod(0o755)
    command = [SYSTEM_PYTHON, "-c", APPENDER, mount.path / "log", "line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, user=4000) as writer:
        writer.stdout.readline()
        cluster.dfs("quota", "set", remote, "--bytes", size)
        writer.communicate(b"\n")
    until(lambda: "saved the content on this" in mount.log(), "it is saved")
    [copy] = mount.rescue_copies()
    assert (copy["state"], copy["missing"], copy["uid"]) == ("partial", [[0, size]], 4000)
    assert copy["version"] == cluster.json("stat", f"{remote}/log")["version"]
    assert as_user(4000, Path(copy["copy"]).read_bytes) == bytes(size) + b"line"
    with pytest.raises(PermissionError):
        as_user(4001, Path(copy["copy"]).read_bytes)


@pytest.mark.root
def test_a_user_with_too_many_rescue_copies_cannot_write_until_they_are_deleted(new_mount):
    mount = new_mount("--allow-other", "--conflicts-size", "1MiB")
    mount.path.chmod(0o777)
    copy = mount.conflicts_dir / "4000/old.conflict-host"
    copy.parent.mkdir(parents=True)
    copy.write_bytes(b"x" * MIB)
    assert errno_of(as_user, 4000, (mount.path / "a").write_bytes, b"a") == errno.ENOSPC
    assert "--conflicts-size" in mount.log()
    (mount.path / "source").write_bytes(b"source")

    def copy_range():
        with (
            opened(mount.path / "source", os.O_RDONLY) as source,
            opened(mount.path / "a", os.O_WRONLY) as fd,
        ):
            os.copy_file_range(source, fd, 6)

    assert errno_of(as_user, 4000, copy_range) == errno.ENOSPC
    as_user(4001, (mount.path / "b").write_bytes, b"b")
    copy.unlink()

    def is_accepted():
        with contextlib.suppress(OSError):
            return as_user(4000, (mount.path / "a").write_bytes, b"a")

    until(is_accepted, "a write")


MAPPER = """
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
pages = mmap.mmap(fd, 0)
pages.write(b"m" * len(pages))
try:
    os.fsync(fd)
    print(0, flush=True)
except OSError as error:
    print(error.errno, flush=True)
input()
"""


def test_mapped_pages_beyond_a_quota_stop_no_other_writer_and_are_rescued(cluster, remote, new_mount):
    mount = new_mount("--dirty-size", "4MiB")
    (mount.path / "limited").mkdir()
    with open(mount.path / "limited/image", "wb") as image:
        image.truncate(12 * MIB)
    # Otherwise an overwrite would need no room.
    cluster.dfs("policy", "set", f"{remote}/limited", "--versioning", "enabled")
    cluster.dfs("quota", "set", f"{remote}/limited", "--bytes", "1")
    command = [sys.executable, "-c", MAPPER, image.name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        assert int(program.stdout.readline()) == errno.EDQUOT
        (mount.path / "free").write_bytes(b"f" * 8 * MIB)
        program.communicate(b"\n")
    until(lambda: "saved the content on this" in mount.log(), "it is saved")
    assert [it["content"] == b"m" * 12 * MIB for it in mount.rescue_copies()] == [True]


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
