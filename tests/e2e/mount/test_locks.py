"""`fcntl` and `flock` locks, on one mount and across two."""

import ctypes
import fcntl
import mmap
import os
import signal
import struct
import subprocess
import sys
from concurrent.futures import wait
from fcntl import LOCK_EX, LOCK_NB, LOCK_SH, LOCK_UN

import pytest

from e2e.harness import background, errno_of, opened, until

FLOCK = "hhqqi4x"  # struct flock
UPDATE = os.O_RDWR | os.O_CREAT


def is_free(fd, mode=LOCK_EX, lock=fcntl.flock, *span):
    """Takes the lock if that needs no wait."""
    try:
        lock(fd, mode | LOCK_NB, *span)
    except BlockingIOError:
        return False
    return True


def blocker(fd, start, length):
    """Returns (type, start, length, pid) of what blocks an exclusive lock of this descriptor."""
    wanted = struct.pack(FLOCK, fcntl.F_WRLCK, 0, start, length, 0)
    kind, _, *rest = struct.unpack(FLOCK, fcntl.fcntl(fd, fcntl.F_GETLK, wanted))
    return None if kind == fcntl.F_UNLCK else (kind, *rest)


def lock_description(fd):
    fcntl.fcntl(fd, fcntl.F_OFD_SETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))


def is_waiting(future):
    return not wait([future], timeout=0.2).done


def test_flock_excludes_across_mounts_and_not_fcntl(a, b):
    with opened(a / "f", UPDATE) as one, opened(b / "f", UPDATE) as other:
        assert is_free(one, LOCK_SH) and is_free(other, LOCK_SH) and not is_free(other)
        fcntl.flock(one, LOCK_UN)
        assert is_free(other) and not is_free(one, LOCK_SH)
        assert is_free(one, LOCK_EX, fcntl.lockf)


def test_ranges_are_split_and_reported(a, b):
    with opened(a / "f", UPDATE) as one, opened(b / "f", UPDATE) as other:
        fcntl.lockf(one, LOCK_EX, 0, 10)
        fcntl.lockf(one, LOCK_UN, 5, 20)
        assert blocker(other, 0, 10) is None and blocker(one, 0, 0) is None
        assert blocker(other, 0, 15) == (fcntl.F_WRLCK, 10, 10, 0)
        assert blocker(other, 100, 1) == (fcntl.F_WRLCK, 25, 0, 0)
        assert is_free(other, LOCK_EX, fcntl.lockf, 5, 20)
        assert not is_free(other, LOCK_SH, fcntl.lockf, 6, 20)


def test_any_close_ends_the_fcntl_locks_of_a_process_and_commits(a, b):
    with opened(a / "f", UPDATE) as one, opened(b / "f", UPDATE) as other:
        fcntl.lockf(one, LOCK_EX)
        os.write(one, b"x")
        assert not is_free(other, LOCK_EX, fcntl.lockf)
        os.close(os.open(a / "f", os.O_RDONLY))
        assert is_free(other, LOCK_EX, fcntl.lockf) and os.read(other, 9) == b"x"


@pytest.mark.parametrize("lock", [lambda fd: fcntl.flock(fd, LOCK_EX | LOCK_NB), lock_description])
def test_only_the_last_close_ends_the_lock_of_a_descriptor(a, lock):
    for _ in range(5):
        with opened(a / "f", UPDATE) as fd:
            lock(fd)
            os.close(os.dup(fd))
            with opened(a / "f", UPDATE) as other:
                assert errno_of(lock, other) == "EAGAIN"


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
def test_a_lock_shows_what_the_last_holder_wrote(a, b, lock):
    with opened(a / "f", UPDATE) as one, opened(b / "f", UPDATE) as other:
        content = b""
        for number, fd in enumerate([one, other] * 3):
            lock(fd, LOCK_EX)
            assert os.pread(fd, 99, 0) == content
            content = bytes([number]) * (2 + number // 3)
            os.pwrite(fd, content, 0)
            # With the same size and time, the kernel would keep its pages.
            os.utime(fd, (0, 0))
            assert os.pread(fd, 99, 0) == content
            lock(fd, LOCK_UN)


def test_a_mapping_reaches_what_the_last_holder_has_appended(a, b):
    (a / "f").write_bytes(b"1" * 10)
    with opened(a / "f", os.O_RDWR) as fd, mmap.mmap(fd, 10) as mapping:
        with opened(b / "f", os.O_WRONLY | os.O_APPEND) as other:
            os.write(other, b"2" * 90)
        # The page reaches beyond the ten bytes. A new mapping would ask for the size.
        address = ctypes.addressof(ctypes.c_char.from_buffer(mapping))
        fcntl.flock(fd, LOCK_EX)
        ctypes.memmove(address + 50, b"x", 1)
        mapping.flush()
    assert (b / "f").read_bytes() == b"1" * 10 + b"2" * 40 + b"x" + b"2" * 49


def test_a_lock_moves_to_a_new_generation_and_other_readers_get_estale(a, b):
    (a / "f").write_bytes(b"old")
    with opened(b / "f", os.O_RDONLY) as locker, opened(b / "f", os.O_RDONLY) as reader:
        assert os.pread(reader, 9, 0) == b"old"
        (a / "f").write_bytes(b"newer")
        fcntl.flock(locker, LOCK_SH)
        assert os.pread(locker, 9, 0) == b"newer"
        assert errno_of(os.pread, reader, 9, 0) == "ESTALE"


def test_a_truncation_before_a_lock_does_not_disturb_the_holder(a, b):
    (a / "f").write_text("old")
    with opened(a / "f", os.O_WRONLY | os.O_TRUNC) as holder:
        fcntl.flock(holder, LOCK_EX)
        os.write(holder, b"first")
        with opened(b / "f", os.O_WRONLY | os.O_TRUNC) as waiter:
            locking = background(fcntl.flock, waiter, LOCK_EX)
            assert is_waiting(locking)
            fcntl.flock(holder, LOCK_UN)
            locking.result()
            os.write(waiter, b"2nd")
    assert (a / "f").read_text() == "2nd" and os.listdir(a) == ["f"]


@pytest.mark.slow
def test_two_holders_that_upgrade_a_flock_do_not_deadlock(a, b):
    def upgrade(fd):
        fcntl.flock(fd, LOCK_EX)
        fcntl.flock(fd, LOCK_UN)

    with opened(a / "f", UPDATE) as one, opened(b / "f", UPDATE) as other:
        assert is_free(one, LOCK_SH) and is_free(other, LOCK_SH)
        for future in [background(upgrade, one), background(upgrade, other)]:
            future.result()


@pytest.mark.parametrize("count", [4, pytest.param(200, marks=pytest.mark.slow)])
def test_the_unlock_of_one_writer_does_not_fail_the_commit_of_another(a, b, count):
    def update(offset):
        with opened(a / "f", UPDATE) as fd:
            for number in range(count):
                for kind in (fcntl.F_WRLCK, fcntl.F_UNLCK):
                    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack(FLOCK, kind, 0, offset, 1, 0))
                    os.pwrite(fd, bytes([number]), offset)
                    os.fsync(fd)

    for future in [background(update, offset) for offset in range(3)]:
        future.result()
    assert (b / "f").read_bytes() == bytes([count - 1]) * 3 and os.listdir(b) == ["f"]


@pytest.mark.slow
def test_a_lock_follows_its_file_through_a_rename(a, b):
    with opened(a / "f", UPDATE) as one:
        os.rename(b / "f", b / "g")
        fcntl.lockf(one, LOCK_EX)
        os.rename(b / "g", b / "h")
        with opened(b / "h", UPDATE) as other:
            assert not is_free(other, LOCK_EX, fcntl.lockf)
            os.write(one, b"x")
            fcntl.lockf(one, LOCK_UN)
            assert is_free(other, LOCK_EX, fcntl.lockf) and os.read(other, 9) == b"x"


@pytest.mark.slow
def test_locks_on_an_unlinked_file_hold_on_one_mount_only(a, b):
    with opened(a / "f", UPDATE) as one, opened(a / "f", UPDATE) as two, opened(b / "f", UPDATE) as far:
        fcntl.flock(one, LOCK_EX)
        locking = background(fcntl.flock, two, LOCK_EX)
        assert is_waiting(locking)
        os.unlink(a / "f")
        assert is_waiting(locking)
        fcntl.flock(one, LOCK_UN)
        locking.result()
        assert not is_free(one)
        assert is_free(far)


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_waiter_gets_the_lock_and_sees_that_its_file_has_lost_its_name(a, b, lock, is_renamed):
    with opened(b / "f", UPDATE) as waiter:
        # Fill the caches of the kernel and of the mount.
        assert os.listdir(b) == ["f"] and os.fstat(waiter).st_nlink == 1
        if is_renamed:
            os.rename(a / "f", a / "g")
        else:
            os.unlink(a / "f")
        (a / "f").touch()
        lock(waiter, LOCK_EX)
        assert os.fstat(waiter).st_nlink == is_renamed
        assert os.stat(b / "f").st_ino != os.fstat(waiter).st_ino and blocker(waiter, 0, 0) is None
        lock(waiter, LOCK_UN)


def test_a_lock_excludes_while_its_file_has_another_name(a, b):
    with opened(b / "f", UPDATE) as waiter:
        os.link(a / "f", a / "g")
        os.unlink(a / "f")
        with opened(a / "g", UPDATE) as holder:
            assert is_free(holder) and not is_free(waiter)


def test_a_holder_goes_on_after_its_file_was_removed_elsewhere(a, b):
    with opened(b / "f", UPDATE) as holder, opened(b / "f", UPDATE) as other:
        fcntl.lockf(holder, LOCK_EX, 2)
        os.unlink(a / "f")
        os.ftruncate(holder, 0)
        fcntl.lockf(holder, LOCK_UN, 1)
        fcntl.lockf(holder, LOCK_EX, 1, 5)
        assert errno_of(lock_description, other) == "EAGAIN"
        fcntl.lockf(holder, LOCK_UN)
        lock_description(other)
    assert os.listdir(a) == []


WAITER = """
import fcntl, signal, sys
signal.signal(signal.SIGALRM, lambda *_: sys.exit(7))
file = open(sys.argv[1], "r+")
signal.setitimer(signal.ITIMER_REAL, 0.2)
fcntl.lockf(file, fcntl.LOCK_EX)
"""


@pytest.mark.slow
def test_a_signal_ends_a_wait_and_leaves_no_lock(a, b):
    with opened(a / "f", UPDATE) as holder:
        fcntl.lockf(holder, LOCK_EX)
        assert subprocess.run([sys.executable, "-c", WAITER, b / "f"]).returncode == 7
        fcntl.lockf(holder, LOCK_UN)
        until(lambda: is_free(holder, LOCK_EX, fcntl.lockf), "the lock")


@pytest.mark.slow
def test_an_unmount_releases_its_locks(a, new_mount):
    mount = new_mount()
    fd = os.open(mount.path / "f", UPDATE)
    fcntl.flock(fd, LOCK_EX)
    os.write(fd, b"x")
    assert mount.stop() == 0
    errno_of(os.close, fd)
    with opened(a / "f", UPDATE) as other:
        assert is_free(other) and os.read(other, 9) == b"x"


@pytest.mark.slow
def test_a_paused_holder_cannot_commit_after_its_lease_has_ended(a, new_mount):
    mount = new_mount()
    (a / "f").write_bytes(b"....")
    paused = os.open(mount.path / "f", os.O_RDWR)
    fcntl.lockf(paused, LOCK_EX)
    os.pwrite(paused, b"P", 0)
    mount.process.send_signal(signal.SIGSTOP)
    try:
        with opened(a / "f", os.O_RDWR) as successor:
            fcntl.lockf(successor, LOCK_EX)
            # The bytes are disjoint, so only the lease can stop the other commit.
            os.pwrite(successor, b"S", 3)
    finally:
        mount.process.send_signal(signal.SIGCONT)
    assert errno_of(fcntl.lockf, paused, LOCK_UN) == "EIO"
    assert errno_of(os.close, paused) == "EIO"
    assert sorted(path.read_bytes() for path in a.iterdir()) == [b"...S", b"P..."]


@pytest.mark.slow
def test_an_expired_lock_is_reclaimed_unless_another_has_locked_or_changed_the_file(a, new_mount):
    mount = new_mount()
    names = ["idle", "written", "renamed", "locked", "changed"]
    held = {name: os.open(mount.path / name, UPDATE) for name in names}
    for fd in held.values():
        fcntl.lockf(fd, LOCK_EX)
    os.write(held["written"], b"1")

    def is_locked(name):
        with opened(a / name, UPDATE) as fd:
            return blocker(fd, 0, 0) is not None

    mount.process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: not any(map(is_locked, names)), "the leases have expired", seconds=90)
        with opened(a / "locked", UPDATE) as fd:
            fcntl.lockf(fd, LOCK_EX)
        # A zero is no conflict with the holder's write, so only the lease can stop that.
        (a / "changed").write_bytes(b"\0")
        os.rename(a / "renamed", a / "moved")
    finally:
        mount.process.send_signal(signal.SIGCONT)
    until(lambda: is_locked("idle"), "the mount reclaims a lock by itself")
    for name, fd in held.items():
        os.write(fd, b"2")
        if name in ("locked", "changed"):
            assert errno_of(os.close, fd) == "EIO", name
        else:
            os.close(fd)
    assert (a / "written").read_bytes() == b"12" and (a / "moved").read_bytes() == b"2"
