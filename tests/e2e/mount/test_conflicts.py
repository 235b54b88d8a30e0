"""Files that are open on one mount while another changes them."""

import contextlib
import errno
import json
import mmap
import os
import re
import signal
import stat
import subprocess
import sys
import threading

import pytest

from e2e.harness import as_user, background, copy_file_range, errno_of, opened, random_bytes, until


def copies(directory):
    return [path for path in directory.iterdir() if ".conflict-" in path.name]


@pytest.mark.parametrize("is_open", [False, True])
def test_an_open_sees_a_size_that_the_kernel_has_cached_differently(a, b, is_open):
    (a / "f").write_bytes(b"1234")
    with opened(b / "g", os.O_WRONLY | os.O_CREAT) as target, opened(b / ("f" if is_open else "g"), 0):
        assert (b / "f").stat().st_size == 4
        with opened(a / "f", os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, b"567890")
        # Unlike `cp`, this does not ask for the size first.
        with opened(b / "f", os.O_RDONLY) as source:
            assert copy_file_range(source, target, 100) == 10


@pytest.mark.root
def test_an_open_is_checked_against_the_newest_mode(a, new_mount):
    path = new_mount("--allow-other").path / "f"
    (a / "f").write_text("public")
    for mode, expected in [(0o600, "EACCES"), (0o640, None)]:
        (a / "f").chmod(0o644)
        assert path.read_text() == "public" and path.stat().st_gid == 0
        (a / "f").chmod(mode)
        if expected:
            assert as_user(4000, errno_of, path.read_text, groups=[0]) == expected
        else:
            assert as_user(4000, path.read_text, groups=[0]) == "public"


def test_ftruncate_cuts_what_another_mount_has_added_since_the_open(a, b):
    with opened(a / "f", os.O_WRONLY | os.O_CREAT) as fd:
        for size in (0, 2, 1):
            with opened(b / "f", os.O_WRONLY | os.O_APPEND) as other:
                os.write(other, b"abc")
            os.ftruncate(fd, size)
            os.fsync(fd)
            assert (b / "f").read_bytes() == b"abc"[:size]


def test_ftruncate_of_a_changed_file_cuts_what_another_mount_has_added(a, b):
    (a / "f").write_bytes(b"..")
    with opened(a / "f", os.O_WRONLY) as fd:
        os.write(fd, b"A")
        with opened(b / "f", os.O_WRONLY | os.O_APPEND) as other:
            os.write(other, b"B")
        os.ftruncate(fd, 2)
    assert (b / "f").read_bytes() == b"A."


# Reads the file again and again until standard input ends. Fails if it gets a zero.
READER = """
import os, select, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
print(flush=True)
while not select.select([0], [], [], 0)[0]:
    assert 0 not in os.pread(fd, 1 << 20, 0)
"""


@pytest.mark.parametrize("appenders", ["remote", "both"])
@pytest.mark.parametrize("count", [60, pytest.param(1500, marks=pytest.mark.slow)])
@pytest.mark.parametrize("flags", [["--strict"], pytest.param([], marks=pytest.mark.slow)])
def test_readers_of_a_growing_file_get_no_zeros(a, new_mount, appenders, count, flags):
    local = new_mount(*flags).path
    directories = [a] if appenders == "remote" else [a, local]
    # The kernel takes a while to drop that many pages.
    start, record = b"x" * 200_000, b"a record\n"
    (a / "f").write_bytes(start)

    def append(directory):
        for _ in range(count):
            with opened(directory / "f", os.O_WRONLY | os.O_APPEND) as fd:
                os.write(fd, record)

    with contextlib.ExitStack() as stack:
        command, pipe = [sys.executable, "-c", READER, local / "f"], subprocess.PIPE
        readers = [stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe)) for _ in "1234"]
        for reader in readers:
            reader.stdout.readline()
        for writer in [background(append, directory) for directory in directories]:
            writer.result()
    assert [reader.returncode for reader in readers] == [0] * 4
    assert (local / "f").read_bytes() == start + record * count * len(directories)


@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR])
def test_a_write_over_what_another_mount_has_synced_is_no_conflict(a, b, access):
    with opened(a / "f", access | os.O_CREAT) as one, opened(b / "f", access) as other:
        for number, fd in enumerate([other, one] * 3):
            os.pwrite(fd, b"%d" % number * (6 - number), 0)
            os.fsync(fd)
    assert (b / "f").read_bytes() == b"543210" and os.listdir(a) == ["f"]


@pytest.mark.parametrize("has_changes", [False, True])
def test_fsync_shows_what_another_mount_has_synced(a, b, has_changes):
    (a / "f").write_bytes(b"." * 9000)
    with opened(a / "f", os.O_RDWR) as writer, opened(b / "f", os.O_RDWR) as reader:
        with mmap.mmap(reader, 2) as mapping:
            for number, size in enumerate([9000, 9000, 20_000, 5000]):
                if has_changes:
                    os.pwrite(reader, b".", 0)
                data = bytes([number + 1]) * (size - 1)
                os.pwrite(writer, data, 1)
                os.ftruncate(writer, size)
                os.fsync(writer)
                os.fsync(reader)
                assert mapping[1] == data[0]
                assert os.pread(reader, 30_000, 1) == data


def test_fsync_moves_only_its_descriptor_to_a_replaced_content(a, b):
    (a / "f").write_bytes(b"old")
    with opened(b / "f", os.O_RDWR) as fd, opened(b / "f", os.O_RDONLY) as other:
        assert os.read(other, 1) == b"o"
        (a / "f").write_bytes(b"newer")
        os.fsync(fd)
        assert os.pread(fd, 9, 0) == b"newer" and errno_of(os.read, other, 9) == "ESTALE"
        os.pwrite(fd, b"f", 0)
    assert (a / "f").read_bytes() == b"fewer" and os.listdir(a) == ["f"]


def test_fsync_of_an_unchanged_file_that_was_removed_elsewhere_succeeds(a, b):
    (a / "f").write_bytes(b"old")
    with opened(b / "f", os.O_RDWR) as fd:
        os.unlink(a / "f")
        os.fsync(fd)
        assert os.read(fd, 9) == b"old"


@pytest.mark.slow
def test_an_open_file_survives_being_replaced_by_a_link(a, b, cluster, remote):
    (a / "f").write_text("old")
    (a / "g").write_text("new")
    with opened(b / "f", os.O_RDONLY) as fd:
        link = {"op": "symlink", "path": f"{remote}/f", "target": "g", "overwrite": True}
        cluster.dfs("batch", "-", input=json.dumps(link).encode())
        assert (b / "f").read_text() == "new" and os.pread(fd, 9, 0) == b"old"


@pytest.mark.slow
def test_an_open_file_follows_edits(a, b):
    (a / "f").write_bytes(b"old")
    with opened(b / "f", os.O_RDONLY) as reader:
        assert os.pread(reader, 10, 0) == b"old"
        modified = (a / "f").stat().st_mtime_ns
        with opened(a / "f", os.O_WRONLY) as writer:
            os.write(writer, b"new")
            # With the same size and time, the kernel would keep its pages.
            os.utime(writer, ns=(0, modified))
        until(lambda: os.pread(reader, 10, 0) == b"new", "the edit")


def test_a_strict_mount_follows_edits_at_once(a, new_mount):
    (a / "f").write_bytes(b"0")
    with opened(new_mount("--strict").path / "f", os.O_RDONLY) as reader:
        for content in (b"1", b"2", b"33"):
            with opened(a / "f", os.O_WRONLY) as writer:
                os.write(writer, content)
            assert os.pread(reader, 10, 0) == content


@pytest.mark.parametrize("growth", [0, 1, -1])
@pytest.mark.parametrize("count", [40, pytest.param(1000, marks=pytest.mark.slow)])
def test_a_strict_mount_reads_no_old_page_after_an_edit(a, new_mount, count, growth):
    # The kernel drops pages in ascending order, so one near the end stays longest.
    size, offset = 1 << 20, (1 << 20) - 8192
    (a / "f").write_bytes(bytes(size))
    strict = new_mount("--strict").path
    with opened(strict / "f", os.O_RDONLY) as reader, opened(a / "f", os.O_WRONLY) as writer:
        for number in range(count):
            content, size = b"%08d" % number, size + growth
            os.pwrite(writer, content, offset)
            os.ftruncate(writer, size)
            os.fsync(writer)
            assert os.pread(reader, 8, offset) == content
            assert len(os.pread(reader, 2 * size, 0)) == size


def test_two_generations_that_are_open_at_once_do_not_mix(cluster, remote, a, b):
    old, new = random_bytes(600_000, 1), random_bytes(700_000, 2)
    (a / "f").write_bytes(old)
    with opened(b / "f", os.O_RDONLY) as first:
        assert os.read(first, 10) == old[:10]
        cluster.dfs("put", "--overwrite", "-", f"{remote}/f", input=new)
        with opened(b / "f", os.O_RDONLY) as second:
            assert os.pread(second, 10**6, 0) == new
            assert os.pread(first, 10**6, 0) == old
            assert os.pread(second, 10**6, 0) == new
            assert os.fstat(first).st_ino == os.fstat(second).st_ino == (a / "f").stat().st_ino
        assert (b / "f").stat().st_size == len(new)


@pytest.mark.parametrize("by_rename", [False, True])
@pytest.mark.parametrize("count", [6, pytest.param(300, marks=pytest.mark.slow)])
def test_readers_of_a_file_that_keeps_being_replaced_get_one_content(a, b, by_rename, count):
    """A rewrite with `O_TRUNC` makes open descriptors stale, but fails no `open`."""
    (a / "f").write_bytes(b"\0")
    done = threading.Event()

    def read():
        while not done.is_set():
            with open(b / "f", "rb") as file:
                try:
                    content = file.read()
                except OSError as error:
                    assert error.errno == errno.ESTALE and not by_rename
                    continue
            assert content == content[:1] * (content[0] + 1)

    readers = [background(read) for _ in range(3)]
    try:
        for number in range(count):
            name = a / ("new" if by_rename else "f")
            name.write_bytes(bytes([number % 200]) * (number % 200 + 1))
            os.rename(name, a / "f")
    finally:
        done.set()
    for reader in readers:
        reader.result()


def test_a_truncation_by_name_keeps_no_outdated_pages(a, b):
    (a / "f").write_bytes(b"old")
    assert (b / "f").read_bytes() == b"old"
    with opened(a / "f", os.O_WRONLY) as fd:
        os.write(fd, b"new")
    os.truncate(b / "f", 3)
    assert (b / "f").read_bytes() == b"new"


def test_a_reader_sees_appends_only_at_their_final_offsets(a, b):
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    with opened(a / "f", append) as one, opened(b / "f", append) as other, opened(a / "f", 0) as reader:
        os.write(one, b"A")
        os.write(other, b"B")
        os.fsync(other)
        first = os.read(reader, 1)
        os.fsync(one)
        assert first + os.read(reader, 9) == (b / "f").read_bytes() == b"BA"


def test_writers_of_disjoint_bytes_keep_them_all(a, b):
    (a / "f").write_bytes(b"." * 8)
    with opened(a / "f", os.O_RDWR) as one, opened(b / "f", os.O_RDWR) as other:
        os.pwrite(one, b"AA", 0)
        os.pwrite(other, b"BB", 2)
        assert os.pread(other, 8, 0) == b"..BB...."
        os.fsync(one)
        os.fsync(other)
        assert os.pread(other, 8, 0) == b"AABB...."
    assert (a / "f").read_bytes() == b"AABB...." and os.listdir(a) == ["f"]


def test_the_loser_of_a_conflict_gets_eio_and_goes_on_in_a_copy(a, b, mount_b):
    (a / "f").write_bytes(b"....")
    os.chmod(a / "f", 0o640)
    loser = os.open(b / "f", os.O_RDWR)
    os.write(loser, b"BB")
    with opened(a / "f", os.O_WRONLY) as winner:
        os.write(winner, b"A")
    assert errno_of(os.fsync, loser) == "EIO"
    [copy] = copies(a)
    assert re.fullmatch(r"f\.conflict-[\w-]*-\d{8}T\d{6}Z", copy.name) and copy.name in mount_b.log()
    assert copy.read_bytes() == b"BB.." and stat.S_IMODE(copy.stat().st_mode) == 0o640
    assert (b / "f").read_bytes() == b"A..." and os.pread(loser, 9, 0) == b"BB.."
    os.write(loser, b"CCC")
    assert errno_of(os.close, loser) == "EIO"
    assert copies(a) == [copy] and copy.read_bytes() == b"BBCCC"
    assert (a / "f").read_bytes() == b"A..."


def test_a_chmod_holds_although_the_writes_before_it_conflict(a, b):
    (a / "f").write_bytes(b".")
    loser = os.open(b / "f", os.O_WRONLY)
    os.write(loser, b"B")
    (a / "f").write_bytes(b"A")
    os.fchmod(loser, 0o600)
    assert errno_of(os.close, loser) == "EIO"
    [copy] = copies(a)
    for path in (a / "f", copy):
        with opened(path, os.O_RDONLY) as fd:
            assert stat.S_IMODE(os.fstat(fd).st_mode) == 0o600


def test_a_writer_that_has_truncated_never_replaces_what_it_has_not_seen(a, b):
    (a / "f").write_bytes(b"old")
    loser = os.open(b / "f", os.O_WRONLY | os.O_TRUNC)
    os.write(loser, b"B")
    with opened(a / "f", os.O_WRONLY | os.O_APPEND) as winner:
        os.write(winner, b"er")
    assert errno_of(os.close, loser) == "EIO"
    assert (a / "f").read_bytes() == b"older" and [it.read_bytes() for it in copies(a)] == [b"B"]


def test_writes_to_a_file_that_was_removed_elsewhere_are_saved(a, b):
    name = "n" * 255
    fd = os.open(b / name, os.O_WRONLY | os.O_CREAT)
    os.write(fd, b"mine")
    os.unlink(a / name)
    (a / name).write_text("another file")
    os.close(fd)
    assert (a / name).read_text() == "another file"
    assert [copy.read_text() for copy in copies(a)] == ["mine"]


def test_writes_whose_directory_is_gone_are_saved_on_the_local_disk(a, new_mount):
    mount = new_mount()
    (a / "d").mkdir()
    data = random_bytes(200_000, 3)
    (a / "d/f").write_bytes(data)
    fd = os.open(mount.path / "d/f", os.O_WRONLY)
    os.pwrite(fd, b"mine", 300_000)
    os.unlink(a / "d/f")
    os.rmdir(a / "d")
    (a / "d").mkdir()
    os.close(fd)
    [copy] = mount.rescue_copies()
    assert copy["content"] == data + bytes(100_000) + b"mine" and copy["copy"] in mount.log()
    assert copy["state"] == "complete" and copy["path"].endswith("/d/f")
    assert stat.S_IMODE(os.stat(copy["copy"]).st_mode) == 0o600 and os.listdir(a / "d") == []


@pytest.mark.slow
def test_a_file_that_was_removed_elsewhere_stays_readable(a, b):
    data = random_bytes(100_000, 4)
    (a / "f").write_bytes(data)
    with opened(b / "f", os.O_RDONLY) as fd:
        os.unlink(a / "f")
        until(lambda: os.fstat(fd).st_nlink == 0, "the removal")
        assert os.read(fd, 10**6) == data
        assert errno_of(os.open, b / "f", os.O_RDONLY) == "ENOENT"


@pytest.mark.parametrize("flags", [os.O_EXCL, os.O_APPEND])
@pytest.mark.slow
def test_of_two_mounts_that_create_one_name_only_one_creates_it(a, b, flags):
    def create(directory):
        opens = 0
        for number in range(10):
            barrier.wait(30)
            try:
                with opened(directory / str(number), os.O_WRONLY | os.O_CREAT | flags) as fd:
                    opens += os.write(fd, b"x")
            except FileExistsError:
                pass
        return opens

    barrier = threading.Barrier(2)
    opens = sum(future.result() for future in [background(create, a), background(create, b)])
    assert opens == (10 if flags == os.O_EXCL else 20)
    assert [path.read_bytes() for path in a.iterdir()] == [b"x" * (opens // 10)] * 10


@pytest.mark.slow
def test_an_unmount_without_a_cluster_saves_the_changes_on_the_local_disk(new_cluster, new_mount):
    cluster = new_cluster()
    mount = new_mount("--timeout", "3s", cluster=cluster)
    (mount.path / "large").write_bytes(random_bytes(1_000_000, 5))
    new = os.open(mount.path / "new", os.O_WRONLY | os.O_CREAT)
    large = os.open(mount.path / "large", os.O_WRONLY)
    for fd, offset in [(new, 0), (large, 0), (large, 999_992)]:
        os.pwrite(fd, b"unsynced", offset)
    for node in cluster.nodes:
        node.kill()
    assert mount.stop() != 0
    for fd in (new, large):
        errno_of(os.close, fd)
    partial, complete = sorted(mount.rescue_copies(), key=lambda it: it["path"])
    assert complete["content"] == b"unsynced"
    assert partial["copy"].endswith(".partial") and partial["missing"] == [[8, 999_984]]
    assert partial["content"] == b"unsynced" + bytes(999_984) + b"unsynced"


@pytest.mark.slow
def test_an_interrupted_open_does_not_truncate_later(new_cluster, new_mount):
    cluster = new_cluster()
    mount = new_mount(cluster=cluster)
    path = mount.path / "f"
    path.write_text("kept")
    # By a descriptor, the open needs no lookup and waits in OPEN itself.
    with opened(path, os.O_PATH) as fd:
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(subprocess.TimeoutExpired):
                subprocess.run(["tee", f"/proc/self/fd/{fd}"], input=b"", pass_fds=[fd], timeout=2)
        finally:
            for node in cluster.nodes:
                node.process.send_signal(signal.SIGCONT)
    assert path.read_text() == "kept"
    # The unmount waits for the abandoned open, and would commit its truncation.
    assert mount.stop() == 0
    assert cluster.dfs("cat", "/f").stdout == b"kept"
