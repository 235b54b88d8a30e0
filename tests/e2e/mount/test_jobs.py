"""What the workers of a job do to shared files, each through its own mount."""

import fcntl
import mmap
import os
import random
import stat
import threading

import pytest

from e2e.harness import background, opened, random_bytes, until

UPDATE = os.O_RDWR | os.O_CREAT
SAVE = os.O_WRONLY | os.O_CREAT | os.O_TRUNC


def on_each(work, *directories):
    for future in [background(work, directory) for directory in directories]:
        future.result()


def test_the_log_of_a_running_job_is_followed_and_adds_one_version(a, b, cluster, remote):
    def versions():
        return len(cluster.dfs("versions", f"{remote}/log").stdout.splitlines())

    (a / "log").write_text("the previous run")
    before = versions()
    with opened(a / "log", SAVE) as job:
        until(lambda: (b / "log").read_text() == "", "the truncation", seconds=20)
        with opened(b / "log", os.O_RDONLY) as tail:
            os.write(job, b"step 1")
            until(lambda: os.pread(tail, 99, 0) == b"step 1", "the first line", seconds=20)
        os.write(job, b"step 2")
    assert versions() == before + 1


@pytest.mark.parametrize("size", [10, 600_000])
def test_workers_that_save_equal_bytes_do_not_conflict(a, b, size):
    # The first round creates the file, and the second replaces it.
    for data in (random_bytes(size, 1), random_bytes(size - 1, 2)):
        with opened(a / "f", SAVE) as one, opened(b / "f", SAVE) as other:
            os.write(one, data)
            os.write(other, data)
        assert (a / "f").read_bytes() == (b / "f").read_bytes() == data and os.listdir(a) == ["f"]


def test_equal_saves_do_not_conflict_after_both_have_committed_a_part(a, b):
    (a / "f").write_bytes(b"old")
    with opened(a / "f", SAVE) as one:
        os.write(one, b"eq")
        os.fsync(one)
        with opened(b / "f", SAVE) as other:
            os.write(other, b"eq")
            os.fsync(other)
            os.write(one, b"ual")
            os.write(other, b"ual")
            os.fsync(one)
    assert (a / "f").read_bytes() == b"equal" and os.listdir(a) == ["f"]


@pytest.mark.slow
def test_a_slow_worker_does_not_conflict_with_one_that_has_finished(a, b):
    (a / "f").write_bytes(b"old")
    with opened(b / "f", SAVE) as slow, opened(b / "clock", SAVE) as clock:
        os.write(slow, b"eq")
        (a / "f").write_bytes(b"equal")
        os.write(clock, b"x")
        until((a / "clock").read_bytes, "the timer has run")
        os.write(slow, b"ual")
    assert (a / "f").read_bytes() == b"equal" and sorted(os.listdir(a)) == ["clock", "f"]


@pytest.mark.parametrize("reopens", [False, True])
def test_mappings_that_share_a_page_keep_the_bytes_of_both(a, b, reopens):
    (a / "f").write_bytes(b"....")
    with opened(a / "f", UPDATE) as one, opened(b / "f", UPDATE) as other:
        with mmap.mmap(one, 4) as first, mmap.mmap(other, 4) as second:
            for data in (b"abcd", b"....", b"efgh"):
                first[::2], second[1::2] = data[::2], data[1::2]
                first.flush()
                if reopens:
                    # This moves the open file to the newest version while its page is dirty.
                    assert (b / "f").read_bytes() == data
                second.flush()
                assert (a / "f").read_bytes() == second[:] == data


def test_on_strict_mounts_the_later_write_wins(a, new_mount):
    paths = [new_mount("--strict").path / "f" for _ in range(2)]
    with opened(paths[0], UPDATE) as one, opened(paths[1], UPDATE) as other:
        os.pwrite(one, b"-----", 0)
        os.ftruncate(one, 4)
        os.pwrite(other, b"11", 2)
        os.pwrite(one, b"00", 0)
        assert os.pread(other, 9, 0) == b"0011"
    assert os.listdir(a) == ["f"]


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.pid
def test_the_attributes_of_a_file_that_was_removed_elsewhere_can_be_changed(a, b, is_replaced):
    (a / "new").touch(0o644)
    with opened(b / "f", UPDATE) as fd:
        if is_replaced:
            os.rename(a / "new", a / "f")
        else:
            os.unlink(a / "f")
        os.fchmod(fd, 0o600)
        os.utime(fd, (1, 2))
        found = os.fstat(fd)
        assert (stat.S_IMODE(found.st_mode), found.st_mtime, found.st_nlink) == (0o600, 2, 0)
    assert [stat.S_IMODE(path.stat().st_mode) for path in a.iterdir()] == [0o644]


@pytest.mark.slow
def test_a_lock_file_that_each_holder_removes_excludes(a, b):
    def count(directory):
        left = 10
        while left:
            with opened(directory / "lock", SAVE) as fd:
                fcntl.flock(fd, fcntl.LOCK_EX)
                if os.fstat(fd).st_nlink > 0:
                    os.write(fd, b"%d" % os.getpid())
                    (directory / "n").write_text(str(int((directory / "n").read_text()) + 1))
                    os.unlink(directory / "lock")
                    left -= 1

    (a / "n").write_text("0")
    on_each(count, a, a, b, b)
    assert (a / "n").read_text() == "40" and os.listdir(a) == ["n"]


@pytest.mark.slow
def test_workers_that_keep_saving_equal_bytes_get_no_error(a, b):
    together = threading.Barrier(4, timeout=60)

    def save(directory):
        for name in range(50):
            together.wait()
            for _ in range(4):
                (directory / str(name)).write_text("equal")

    on_each(save, a, a, b, b)
    assert [path.read_text() for path in a.iterdir()] == ["equal"] * 50


CALLS = [
    os.fstat,
    os.fsync,
    os.listxattr,
    os.utime,
    lambda fd: os.fchmod(fd, 0o640),
    lambda fd: os.pread(fd, 99, 0),
    lambda fd: os.pwrite(fd, b"equal", 0),
    lambda fd: os.posix_fallocate(fd, 0, 5),
    lambda fd: fcntl.flock(fd, fcntl.LOCK_SH),
    lambda fd: fcntl.flock(fd, fcntl.LOCK_UN),
    lambda fd: fcntl.lockf(fd, fcntl.LOCK_EX),
    lambda fd: fcntl.lockf(fd, fcntl.LOCK_UN),
]


@pytest.mark.slow
def test_no_call_fails_while_another_mount_removes_and_replaces_the_file(a, b):
    def use(rng):
        for _ in range(80):
            with opened(b / "f", UPDATE) as fd:
                for call in rng.choices(CALLS, k=5):
                    call(fd)

    user, rng = background(use, random.Random(1)), random.Random(0)
    while not user.done():
        (a / "new").write_text("equal")
        os.rename(a / "new", a / "f")
        rng.choice([os.stat, os.unlink, lambda path: os.rename(path, a / "old")])(a / "f")
    user.result()
