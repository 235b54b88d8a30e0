"""Reads and writes on one mount, and when they are committed."""

import mmap
import os
import re
import shutil
import stat
import tempfile
import time
from collections import Counter

import pytest

from e2e.harness import (
    MIB,
    background,
    copy_file_range,
    errno_of,
    fallocate,
    opened,
    random_bytes,
    run,
    sh,
    until,
    versions,
)

CREATE = os.O_RDWR | os.O_CREAT | os.O_EXCL
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16


def test_writes_are_seen_at_once_here_and_after_fsync_elsewhere(a, b):
    with opened(a / "f", CREATE) as fd:
        os.write(fd, b"hello")
        assert (a / "f").read_bytes() == b"hello" and (a / "f").stat().st_size == 5
        # Neither the close of the reader nor the stat has committed.
        assert (b / "f").read_bytes() == b""
        os.fsync(fd)
        assert (b / "f").read_bytes() == b"hello"


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR])
def test_a_write_with_o_dsync_is_committed_before_it_returns(a, b, access):
    with opened(a / "f", access | os.O_CREAT | os.O_DSYNC) as fd:
        os.write(fd, b"x")
        assert (b / "f").read_bytes() == b"x"


@pytest.mark.pid
def test_a_redirection_makes_one_version(a, cluster, remote):
    (a / "f").write_text("first")
    sh("echo x > f; printf yy | dd of=f status=none; { /bin/true; echo zzz; } > f", cwd=a)
    history = versions(cluster, f"{remote}/f")
    assert sorted(version["size"] for version in history) == [2, 2, 4, 5]
    # One for the create. A version that was committed and then discarded would count too.
    assert max(version["version"] for version in history) == 5


def test_a_truncation_alone_is_committed_by_its_close(a, b):
    for _ in range(3):
        (a / "f").write_text("content")
        os.close(os.open(a / "f", os.O_WRONLY | os.O_TRUNC))
        assert (b / "f").read_bytes() == b""


def test_fsyncs_do_not_push_out_the_history(a, cluster, remote):
    (a / "f").write_text("precious")
    with opened(a / "f", os.O_RDWR) as fd:
        for number in range(15):
            os.pwrite(fd, b"x", 100 + number)
            os.fsync(fd)
    assert sorted(version["size"] for version in versions(cluster, f"{remote}/f")) == [8, 115]


def test_each_writer_leaves_a_version_while_a_reader_has_the_file_open(a, cluster, remote):
    (a / "f").write_text("1")
    with opened(a / "f", os.O_RDONLY):
        for _ in range(3):
            with opened(a / "f", os.O_WRONLY | os.O_APPEND) as fd:
                os.write(fd, b"x")
    assert sorted(version["size"] for version in versions(cluster, f"{remote}/f")) == [1, 2, 3, 4]


def test_close_keeps_the_ctime_that_a_program_has_seen(a, b):
    with opened(a / "f", CREATE) as fd:
        os.write(fd, b"x")
        seen = os.fstat(fd).st_ctime_ns
        until(lambda: time.time_ns() > seen + 2_000_000, "the clock has advanced")
    assert (a / "f").stat().st_ctime_ns == seen
    (b / "f").chmod(0o600)
    with opened(a / "f", os.O_RDONLY) as fd:
        assert os.fstat(fd).st_ctime_ns == (b / "f").stat().st_ctime_ns > seen


def test_a_kept_ctime_outlasts_a_takeover(new_mount):
    mount = new_mount()
    with opened(mount.path / "f", CREATE) as fd:
        os.write(fd, b"x")
        seen = os.fstat(fd).st_ctime_ns
        until(lambda: time.time_ns() > seen + 2_000_000, "the clock has advanced")
    mount.take_over()
    with opened(mount.path / "f", os.O_RDONLY) as fd:
        assert os.fstat(fd).st_ctime_ns == seen


def test_a_kept_ctime_hides_no_change_from_another_mount(a, b):
    (a / "f").write_text("old")
    with opened(a / "f", os.O_WRONLY) as fd:
        os.write(fd, b"new")
        seen = os.fstat(fd).st_ctime_ns
        os.setxattr(b / "f", "user.note", b"x")
    until(lambda: (a / "f").stat().st_ctime_ns == (b / "f").stat().st_ctime_ns > seen, "a new ctime")


def test_attributes_that_the_creator_sets_are_kept_by_its_close(a, b):
    with opened(a / "f", CREATE, 0o600) as fd:
        os.write(fd, b"x")
        os.utime(fd, ns=(5, 7))
        os.fchmod(fd, 0o444)
        assert (os.fstat(fd).st_mtime_ns, stat.S_IMODE(os.fstat(fd).st_mode)) == (7, 0o444)
        assert stat.S_IMODE((b / "f").stat().st_mode) == 0o444
    with opened(b / "f", os.O_RDONLY) as fd:
        there = os.fstat(fd)
    here = (a / "f").stat()
    assert (there.st_mtime_ns, there.st_atime_ns, stat.S_IMODE(there.st_mode)) == (7, 5, 0o444)
    assert (here.st_ino, here.st_ctime_ns, here.st_size) == (there.st_ino, there.st_ctime_ns, 1)


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize(
    "change, read",
    [
        (os.chmod, lambda path: stat.S_IMODE(os.stat(path).st_mode)),
        (lambda path, n: os.chown(path, n, -1), lambda path: os.stat(path).st_uid),
        (lambda path, n: os.utime(path, (n, n)), lambda path: os.stat(path).st_mtime),
        (
            lambda path, n: os.setxattr(path, "user.n", b"%d" % n),
            lambda path: int(os.getxattr(path, "user.n")),
        ),
    ],
    ids=["chmod", "chown", "utime", "setxattr"],
)
def test_attributes_hold_at_once_while_another_thread_writes(a, b, change, read, is_new):
    if not is_new:
        os.mknod(a / "f")
    with opened(a / "f", CREATE if is_new else os.O_WRONLY) as fd:
        os.write(fd, b"x")
        background(change, a / "f", 0o660).result()
        assert read(a / "f") == read(b / "f") == 0o660
        change(b / "f", 0o600)
    with opened(b / "f", os.O_RDONLY) as fd:
        assert read(fd) == 0o600 and os.read(fd, 9) == b"x"


def test_a_wider_mode_does_not_expose_the_content_that_was_overwritten(a, b):
    with opened(a / "f", CREATE, 0o600) as fd:
        os.write(fd, b"secret")
    with opened(a / "f", os.O_WRONLY | os.O_TRUNC) as fd:
        os.write(fd, b"public")
        os.fchmod(fd, 0o644)
        assert (b / "f").read_bytes() == b"public"


def test_the_time_of_a_write_is_kept_by_its_commit(a):
    with opened(a / "f", CREATE) as fd:
        created = os.fstat(fd).st_mtime_ns
        os.write(fd, b"x")
        written = os.fstat(fd).st_mtime_ns
    assert created < written == (a / "f").stat().st_mtime_ns


def test_set_id_bits_are_cleared_by_a_write_and_kept_if_set_after_it(a, b):
    with opened(a / "f", CREATE) as fd:
        os.write(fd, b"x")
        os.fchmod(fd, 0o4755)
        assert stat.S_IMODE(os.fstat(fd).st_mode) == 0o4755
        os.write(fd, b"y")
        assert stat.S_IMODE(os.fstat(fd).st_mode) == 0o755
    assert stat.S_IMODE((b / "f").stat().st_mode) == 0o755


@pytest.mark.slow
def test_a_mapping_that_outlives_its_descriptor_is_committed(a, b):
    # Python's own mmap keeps a duplicate of the descriptor, whose close would commit.
    script = """
import ctypes, os
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
fd = os.open("f", os.O_RDWR)
address = libc.mmap(None, 8, 3, 1, fd, 0)
os.close(fd)
ctypes.memmove(address, b"new", 3)
"""
    (a / "f").write_bytes(b"old data")
    run("python3", "-c", script, cwd=a)
    until(lambda: (b / "f").read_bytes() == b"new data", "the commit of the mapping")


def test_msync_commits_and_a_mapping_sees_direct_writes(a, b):
    (a / "f").write_bytes(b"12345678")
    with opened(a / "f", os.O_RDWR) as fd, mmap.mmap(fd, 8) as mapping:
        mapping[:2] = b"ab"
        mapping.flush()
        assert (b / "f").read_bytes() == b"ab345678"
        with opened(a / "f", os.O_WRONLY) as direct:
            os.pwrite(direct, b"z", 7)
            assert os.pread(fd, 8, 0) == mapping[:] == b"ab34567z"


def test_truncation_cuts_and_extends_with_zeros(a, b):
    (a / "f").write_bytes(b"0123456789")
    os.truncate(a / "f", 4)
    assert (b / "f").read_bytes() == b"0123"
    with opened(a / "f", os.O_RDWR) as fd:
        os.ftruncate(fd, 2)
        os.ftruncate(fd, 5)
        assert os.pread(fd, 10, 0) == b"01\0\0\0"
    assert (b / "f").read_bytes() == b"01\0\0\0"


def test_holes_are_punched_and_found(a, b):
    data = bytearray(random_bytes(MIB, 1))
    with opened(a / "f", CREATE) as fd:
        os.write(fd, data)
        os.fsync(fd)
        fallocate(fd, PUNCH_HOLE | KEEP_SIZE, MIB // 4, MIB // 4)
        fallocate(fd, ZERO_RANGE, MIB - 3, 10)
        fallocate(fd, KEEP_SIZE, 0, 5 * MIB)
        assert os.fstat(fd).st_size == MIB + 7
        fallocate(fd, 0, 0, 2 * MIB)
    data[MIB // 4 : MIB // 2] = bytes(MIB // 4)
    data[-3:] = bytes(3 + MIB)
    assert (b / "f").read_bytes() == data
    with opened(b / "f", os.O_RDONLY) as fd:
        assert os.lseek(fd, 0, os.SEEK_HOLE) == MIB // 4
        assert os.lseek(fd, MIB // 4, os.SEEK_DATA) == MIB // 2
        assert errno_of(os.lseek, fd, 3 * MIB // 2, os.SEEK_DATA) == "ENXIO"


def test_copy_file_range_copies_committed_and_uncommitted_bytes(a, b):
    data = random_bytes(300_000, 2)
    (a / "f").write_bytes(data)
    with opened(a / "f", os.O_RDWR) as source, opened(a / "g", CREATE) as target:
        os.pwrite(source, b"new", 10)
        assert copy_file_range(source, target, MIB, 5, 2) == len(data) - 5
        os.pwrite(source, b"not", 10)
    assert (b / "g").read_bytes() == b"\0\0" + data[5:10] + b"new" + data[13:]


def test_a_file_that_is_renamed_while_open_is_committed_first_and_followed(a, b):
    (a / "d").mkdir()
    data = random_bytes(100_000, 3)
    with opened(a / "d/new", CREATE) as fd:
        os.write(fd, data)
        os.rename(a / "d/new", a / "d/f")
        assert (b / "d/f").read_bytes() == data
        os.rename(b / "d", b / "e")
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(fd, len(data), 0) == data
        os.write(fd, b"more")
    assert (b / "e/f").read_bytes() == data + b"more"
    assert os.listdir(b) == ["e"] and os.listdir(b / "e") == ["f"]


@pytest.mark.parametrize("removal", ["unlink", "rename"])
def test_an_unlinked_file_works_until_it_is_closed_and_leaves_nothing(a, b, removal):
    data = random_bytes(100_000, 4)
    (a / "other").write_text("other")
    with opened(a / "f", CREATE) as fd:
        os.write(fd, data)
        os.fsync(fd)
        os.unlink(a / "f") if removal == "unlink" else os.rename(a / "other", a / "f")
        os.write(fd, b"more")
        os.fchmod(fd, 0o600)
        os.fsync(fd)
        assert (os.fstat(fd).st_nlink, os.fstat(fd).st_size) == (0, len(data) + 4)
        with open(f"/proc/self/fd/{fd}", "rb") as again:
            assert again.read() == data + b"more"
    assert [path.read_text() for path in b.iterdir()] == ["other"]


def test_a_file_that_is_undeleted_while_it_is_open_takes_writes_again(a, b, cluster, remote):
    (a / "f").write_text("1")
    with opened(a / "f", os.O_RDONLY):
        os.unlink(a / "f")
        cluster.dfs("undelete", f"{remote}/f")
        with open(a / "f", "a") as again:
            again.write("2")
    assert (b / "f").read_text() == "12"


@pytest.mark.parametrize("count", [3, pytest.param(4200, marks=pytest.mark.slow)])
def test_a_tree_that_was_removed_entry_by_entry_is_undeleted(a, b, cluster, remote, count):
    (a / "d/e").mkdir(parents=True)
    files = {f"d/e/{number}": str(number) for number in range(count)} | {"d/f": "new", "kept": "new"}
    for name in ("d/f", "kept"):
        (a / name).write_text("old")
        (a / name).unlink()
    for name, text in files.items():
        (a / name).write_text(text)
    shutil.rmtree(a / "d")

    restored = cluster.dfs("undelete", "-r", remote).stdout.decode().split()
    assert sorted(restored) == sorted(f"{remote}/{name}" for name in {*files, "d", "d/e"} - {"kept"})
    assert {name: (b / name).read_text() for name in files} == files
    assert cluster.dfs("undelete", "-r", remote).stdout == b""


@pytest.mark.pid
def test_a_new_file_costs_two_changes_and_no_resolve(a, cluster):
    def calls():
        pattern = r'^dfs_call_seconds_count\{call="(mutate|resolve)"\} (\d+)$'
        texts = [cluster.api("GET", "/metrics", node=node).body.decode() for node in range(3)]
        counts = re.findall(pattern, "".join(texts), re.MULTILINE)
        return Counter(call for call, count in counts for _ in range(int(count)))

    before = calls()
    for number in range(5):
        with opened(a / str(number), os.O_WRONLY | os.O_CREAT | os.O_EXCL) as fd:
            os.write(fd, b"x" * 1000)
            os.utime(fd, (1, 1))
            os.fchown(fd, os.getuid(), os.getgid())
            os.fchmod(fd, 0o444)
    assert calls() - before == {"mutate": 10}


def test_a_chown_of_a_new_file_to_its_owner_costs_no_change(mount_a, a):
    before = mount_a.metric("dfs_mount_cluster_requests_total", call="mutate")
    for number in range(20):
        with opened(a / str(number), os.O_RDWR | os.O_CREAT) as fd:
            os.fchown(fd, os.getuid(), os.getgid())
    # A chown is sent if the attributes have expired by then.
    assert mount_a.metric("dfs_mount_cluster_requests_total", call="mutate") - before < 30


def test_a_temporary_file_works_without_o_tmpfile(a):
    assert errno_of(os.open, a, os.O_RDWR | os.O_TMPFILE) == "EOPNOTSUPP"
    with tempfile.TemporaryFile(dir=a) as file:
        file.write(b"x" * 20_000)
        file.seek(0)
        assert file.read() == b"x" * 20_000
    assert os.listdir(a) == []


def test_the_mode_is_checked_at_the_open_and_not_afterwards(a, new_mount):
    os.chmod(a, 0o777)
    (a / "drop").write_text("1")
    os.chmod(a / "drop", 0o622)
    (a / "theirs").write_text("1")
    mine = new_mount(user="writer").path
    for mode in (0o444, 0o000):
        with opened(mine / f"{mode}", CREATE, mode) as fd:
            os.write(fd, b"x" * 20_000)
            os.fsync(fd)
            os.pwrite(fd, b"y", 0)
        assert (a / f"{mode}").read_bytes() == b"y" + b"x" * 19_999
        assert errno_of(os.open, mine / f"{mode}", os.O_WRONLY) == "EACCES"
    assert errno_of(os.open, mine / "0", os.O_RDONLY) == "EACCES"
    assert errno_of(os.open, mine / "theirs", os.O_WRONLY) == "EACCES"
    assert errno_of(os.truncate, mine / "theirs", 0) == "EACCES"
    assert errno_of(os.open, mine / "drop", os.O_RDONLY) == "EACCES"
    with opened(mine / "drop", os.O_WRONLY | os.O_APPEND) as fd:
        os.write(fd, b"2")
    assert (a / "drop").read_text() == "12"
