"""`dfs mount --takeover` replaces the process of a mount under running programs."""

import contextlib
import fcntl
import itertools
import json
import mmap
import os
import signal
import socket
import sqlite3
import struct
import subprocess
import sys
from fcntl import LOCK_EX, LOCK_NB, LOCK_SH, LOCK_UN
from pathlib import Path

import pytest

from e2e.harness import MIB, REPOSITORY, Repeater, as_user, errno_of, opened, run, until, watchdog

UPDATE = os.O_RDWR | os.O_CREAT
GREETING = b"dfsmount" + struct.pack("<I", 2)
USER = 4321


class Successor:
    """Plays a new process, so that it can fail at each step."""

    def __init__(self, mount):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(b"\0" + os.getxattr(mount.path, "dfs.takeover"))
        self.messages = []
        self.point = mount.path

    def close(self):
        self.socket.close()

    def receive(self):
        (length,) = struct.unpack("<Q", self.socket.recv(8, socket.MSG_WAITALL))
        self.messages.append(self.socket.recv(length, socket.MSG_WAITALL))

    def greet(self):
        assert self.socket.recv(len(GREETING), socket.MSG_WAITALL) == GREETING
        prefix = "trusted." if os.geteuid() == 0 else ""
        self.socket.sendall(GREETING + os.getxattr(self.point, f"{prefix}dfs.takeover.secret"))
        self.receive()
        self.receive()

    def ask(self):
        """Sends the mount its own settings."""
        self.socket.sendall(struct.pack("<Q", len(self.messages[1])) + self.messages[1])

    def receive_device(self):
        _, (device,), _, _ = socket.recv_fds(self.socket, 1, 1)
        os.close(device)

    def proceed(self, count=4):
        for step in [self.greet, self.ask, self.receive, self.receive_device][:count]:
            step()


def refusal(mount, *flags, command=None, **options):
    """Returns the error of a takeover that must fail."""
    options = {"env": mount.env} | options
    result = run(*(command or mount.command), "--takeover", "--json", *flags, status=None, **options)
    assert result.returncode != 0 and mount.process.poll() is None
    return json.loads(result.stderr.splitlines()[-1])["error"]


def is_locked(path, lock=fcntl.flock, *span):
    with opened(path, os.O_RDWR) as fd:
        try:
            lock(fd, LOCK_EX | LOCK_NB, *span)
        except BlockingIOError:
            return True
        lock(fd, LOCK_UN, *span)
        return False


@contextlib.contextmanager
def waiting_for_lock(path, lock, flags=os.O_RDWR):
    """Yields a process whose request for a lock has reached the mount. It writes once it has the lock."""
    script = f"""
import fcntl, os, sys
fd = os.open(sys.argv[1], {flags})
print(flush=True)
fcntl.{lock}(fd, fcntl.LOCK_EX)
os.pwrite(fd, b"w", 0)
os.close(fd)
"""
    with subprocess.Popen([sys.executable, "-c", script, path], stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            until(lambda: "S (" in Path(f"/proc/{process.pid}/status").read_text(), "the lock is requested")
            yield process
        finally:
            process.kill()


def test_descriptors_and_mappings_continue(new_mount, b):
    mount = new_mount()
    data = os.urandom(MIB)
    (mount.path / "dir").mkdir()
    (b / "dir/read").write_bytes(data)
    with (
        opened(mount.path / "dir", os.O_RDONLY) as directory,
        opened(mount.path / "dir/read", os.O_RDONLY) as reader,
        opened(mount.path / "dir/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND) as log,
        opened(mount.path / "dir/mapped", UPDATE) as mapped,
    ):
        os.ftruncate(mapped, 8)
        with mmap.mmap(mapped, 8) as mapping:
            for digit in b"012":
                os.write(log, bytes([digit]))
                mapping[digit % 8] = digit
                mount.take_over()
        assert os.read(reader, 2 * MIB) == data
        (mount.path / "dir").rename(mount.path / "moved")
        os.write(log, b"3")
        os.fsync(mapped)
        os.mkdir("new", dir_fd=directory)
    assert (b / "moved/log").read_text() == "0123" and (b / "moved/new").is_dir()
    assert (b / "moved/mapped").read_bytes() == b"012" + bytes(5)
    until(lambda: mount.metric("dfs_mount_open_files") == 0, "all files are released")
    assert mount.stop() == 0 and not mount.is_mounted()


def test_an_open_directory_continues_at_its_offset(new_mount, cluster, remote):
    names = [f"{number:03}{'x' * 200}" for number in range(400)]
    cluster.dfs("mkdir", *(f"{remote}/{name}" for name in names))
    mount = new_mount()
    with os.scandir(mount.path) as entries:
        seen = [next(entries).name]
        # Counting entries from the start would now skip one.
        (mount.path / seen[0]).rmdir()
        mount.take_over()
        assert seen + [entry.name for entry in entries] == names


@pytest.mark.parametrize("size", [100, 3 * MIB], ids=["in memory", "spilled"])
def test_an_unlinked_file_keeps_its_content(new_mount, b, size):
    mount = new_mount("--dirty-size", "1MiB")
    stored, written = os.urandom(size), os.urandom(size)
    (b / "f").write_bytes(stored)
    with opened(mount.path / "f", os.O_RDWR | os.O_DIRECT) as fd:
        (mount.path / "f").unlink()
        os.pwrite(fd, written, size + 5)
        with contextlib.closing(Successor(mount)) as failing:
            failing.proceed()
        for _ in range(2):
            mount.take_over()
        os.pwrite(fd, b"more", size)
        is_equal = os.pread(fd, 3 * size, 0) == stored + b"more\0" + written
        assert is_equal and os.fstat(fd).st_nlink == 0
    assert not os.listdir(b)


def test_replaced_removed_and_snapshot_files_keep_their_versions(new_mount, cluster, remote, b):
    mount = new_mount()
    old = os.urandom(MIB)
    for name in ["replaced", "removed"]:
        (b / name).write_bytes(old)
    cluster.dfs("snapshot", "create", remote, "s")
    with contextlib.ExitStack() as stack:
        names = ["replaced", "removed", ".snap/s/removed"]
        fds = [stack.enter_context(opened(mount.path / name, os.O_RDONLY)) for name in names]
        cluster.dfs("put", "--overwrite", "-", f"{remote}/replaced", input=b"new")
        (b / "removed").unlink()
        alias = stack.enter_context(opened(mount.path / "replaced", os.O_RDONLY))
        mount.take_over()
        assert [os.read(fd, 2 * MIB) == old for fd in fds] == [True] * 3 and os.read(alias, 9) == b"new"
        assert os.stat(mount.path / names[2]).st_ino == os.fstat(fds[2]).st_ino
    cluster.dfs("snapshot", "rm", remote, "s")


def test_a_file_stays_on_its_conflict_copy(new_mount, b):
    mount = new_mount()
    (b / "f").write_text("0000")
    fd = os.open(mount.path / "f", os.O_RDWR)
    os.pwrite(fd, b"1", 0)
    (b / "f").write_text("other")
    assert errno_of(os.fsync, fd) == "EIO"
    mount.take_over()
    os.pwrite(fd, b"2", 1)
    assert errno_of(os.close, fd) == "EIO"
    (copy,) = b.glob("f.conflict-*")
    assert copy.read_text() == "1200" and (mount.path / "f").read_text() == "other"


def test_locks_stay_held_and_fence_commits(new_mount, b):
    mount = new_mount()
    with opened(mount.path / "f", UPDATE) as fd:
        fcntl.flock(fd, LOCK_SH)
        fcntl.lockf(fd, LOCK_EX, 10, 0)
        mount.take_over()
        assert is_locked(b / "f") and is_locked(b / "f", fcntl.lockf, 1, 9)
        os.write(fd, b"x")
        fcntl.lockf(fd, LOCK_UN, 5, 5)
        assert not is_locked(b / "f", fcntl.lockf, 1, 9) and is_locked(b / "f", fcntl.lockf, 1, 4)
        assert (b / "f").read_text() == "x"
    until(lambda: not is_locked(b / "f"), "the close has released the lock", seconds=10)


@pytest.mark.parametrize("lock", ["flock", "lockf"])
def test_lock_waits_continue_and_can_be_killed(new_mount, b, lock):
    mount = new_mount()
    (b / "f").write_text("held")
    with opened(b / "f", os.O_RDWR) as holder:
        getattr(fcntl, lock)(holder, LOCK_EX)
        with (
            waiting_for_lock(mount.path / "f", lock) as killed,
            waiting_for_lock(mount.path / "f", lock) as waiter,
        ):
            with contextlib.closing(Successor(mount)) as failing:
                failing.proceed()
            for _ in range(2):
                mount.take_over()
            killed.kill()
            killed.wait()
            assert waiter.poll() is None
            getattr(fcntl, lock)(holder, LOCK_UN)
            assert waiter.wait() == 0
    assert (b / "f").read_text() == "weld"


def test_a_truncation_still_waits_for_its_lock(new_mount, b):
    mount = new_mount()
    (b / "f").write_text("held")
    with opened(b / "f", os.O_RDWR) as holder:
        fcntl.flock(holder, LOCK_EX)
        with waiting_for_lock(mount.path / "f", "flock", os.O_RDWR | os.O_TRUNC) as waiter:
            for _ in range(2):
                mount.take_over()
            assert (b / "f").read_text() == "held"
            fcntl.flock(holder, LOCK_UN)
            assert waiter.wait() == 0
    assert (b / "f").read_text() == "w"


@pytest.mark.parametrize("flags", [[], ["--write-behind"], ["--strict"]], ids=str)
@pytest.mark.parametrize("takeovers", [3, pytest.param(10, marks=pytest.mark.slow)])
def test_busy_programs_see_no_error(new_mount, b, flags, takeovers):
    mount = new_mount(*flags)
    numbers = itertools.count()
    database = sqlite3.connect(mount.path / "db", isolation_level=None, check_same_thread=False)
    database.execute("CREATE TABLE t (n)")

    def save():
        text = str(next(numbers))
        (mount.path / "new").write_text(text)
        (mount.path / "new").rename(mount.path / "saved")
        assert (mount.path / "saved").read_text() == text

    # Each append makes the mount drop the reader's pages, which waits for its READs.
    with (
        contextlib.closing(database),
        opened(mount.path / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND) as log,
        opened(mount.path / "log", os.O_RDONLY) as tail,
        Repeater(save, 0.01) as saves,
        Repeater(lambda: os.write(log, b"line\n"), 0.005) as appends,
        Repeater(lambda: set(os.pread(tail, MIB, 0)) <= set(b"line\n"), 0.001) as reads,
        Repeater(lambda: database.execute("INSERT INTO t VALUES (1)").rowcount) as inserts,
    ):
        for _ in range(takeovers):
            goal = inserts.count() + 1
            until(lambda goal=goal: inserts.count() >= goal, "the programs run")
            mount.take_over()
    assert mount.stop() == 0 and all(reads.results)
    assert (b / "log").read_text() == "line\n" * appends.count()
    assert (b / "saved").read_text() == str(saves.count() - 1)
    with contextlib.closing(sqlite3.connect(b / "db")) as database:
        assert database.execute("SELECT count(*) FROM t").fetchone() == (inserts.count(),)
    assert sorted(os.listdir(b)) == ["db", "log", "saved"]


def test_the_mount_serves_on_if_the_new_process_dies_at_any_step(new_mount, b):
    mount = new_mount()
    with opened(mount.path / "f", UPDATE) as fd, Repeater(lambda: os.write(fd, b"x"), 0.001) as writes:
        fcntl.flock(fd, LOCK_EX)
        for steps in range(5):
            with contextlib.closing(Successor(mount)) as failing:
                failing.proceed(steps)
            (mount.path / str(steps)).mkdir()
        mount.take_over()
        assert is_locked(b / "f")
    assert (b / "f").read_text() == "x" * writes.count()


def test_a_new_process_that_cannot_restore_the_state_releases_nothing(new_mount, cluster, remote, b):
    mount = new_mount()
    data = os.urandom(3 * MIB)
    with opened(mount.path / "locked", UPDATE) as locked, opened(mount.path / "f", UPDATE) as unlinked:
        fcntl.flock(locked, LOCK_EX)
        (mount.path / "f").unlink()
        os.write(unlinked, data)
        # The content fits neither in its memory, nor in its overflow file, nor in the cluster.
        cluster.dfs("quota", "set", remote, "--bytes", "1")
        error = refusal(mount, "--dirty-size", "1MiB", "--conflicts-size", "1MiB")
        assert error["code"] == "quota_exceeded"
        is_equal = os.pread(unlinked, len(data), 0) == data
        assert is_equal and is_locked(b / "locked")


def test_a_state_that_would_take_too_much_memory_refuses_the_takeover(new_mount):
    mount = new_mount()
    with opened(mount.path / "f", UPDATE) as fd:
        (mount.path / "f").unlink()
        size = os.write(fd, os.urandom(MIB // 4))
        while size < 128 * MIB:
            size += os.copy_file_range(fd, fd, size, 0, size)
        assert "too many unsaved bytes" in refusal(mount)["message"]
    mount.take_over()


@pytest.mark.slow
def test_without_a_quorum_the_mount_is_not_taken_over(new_cluster, new_mount):
    cluster = new_cluster(nodes=1)
    mount = new_mount(cluster=cluster)
    cluster.nodes[0].process.send_signal(signal.SIGSTOP)
    assert refusal(mount, "--timeout", "2s")["code"] == "unavailable"
    cluster.nodes[0].process.send_signal(signal.SIGCONT)
    (mount.path / "served").mkdir()


@pytest.mark.slow
def test_the_new_process_renews_the_leases(new_mount, b):
    mount = new_mount()
    with opened(mount.path / "f", UPDATE) as fd:
        fcntl.flock(fd, LOCK_EX)
        mount.take_over()
        # Six renewals outlast the lease that it has received.
        until(lambda: mount.metric("dfs_mount_cluster_requests_total", call="mutate") >= 6, "renewals")
        assert is_locked(b / "f")
        os.write(fd, b"x")
    assert (b / "f").read_text() == "x" and "reclaim" not in mount.log()


def test_a_signal_ends_a_takeover_and_not_the_mount(new_mount):
    mount = new_mount()
    with contextlib.closing(Successor(mount)) as first:
        first.greet()
        second = mount.spawn("--takeover")
        address = os.getxattr(mount.path, "dfs.takeover").decode()
        until(lambda: Path("/proc/net/unix").read_text().count(address) == 3, "the second has connected")
        second.send_signal(signal.SIGINT)
        assert second.communicate() == (b"", None) and second.returncode == 130
        watchdog.forget(second.pid)
    (mount.path / "served").mkdir()


@pytest.mark.slow
def test_a_new_process_that_hangs_loses_its_chance(new_mount):
    mount = new_mount()
    with contextlib.closing(Successor(mount)) as hanging:
        hanging.proceed()
        (mount.path / "served").mkdir()
        assert errno_of(hanging.socket.send, b"T") == "EPIPE"
    mount.take_over()


def test_a_commit_that_fails_refuses_the_takeover(new_mount, cluster, remote, b):
    mount = new_mount()
    with opened(mount.path / "f", UPDATE) as fd:
        # Starting a process closes the descriptor there, which commits. So that comes before the write.
        script = 'read -r; exec "$@"'
        command = ["bash", "-c", script, "-", *cluster.command("quota", "set", remote, "--bytes", "1")]
        with subprocess.Popen(command, stdin=subprocess.PIPE, env=cluster.env) as quota:
            os.write(fd, b"too much")
            quota.communicate(b"\n")
        assert "cannot commit this open file" in refusal(mount)["message"]
        cluster.dfs("quota", "rm", remote)
        mount.take_over()
    assert (b / "f").read_text() == "too much"


def test_other_settings_and_identities_are_refused(new_mount, remote):
    mount = new_mount()
    if "--write-behind" not in mount.command:
        assert "cannot change --read-only" in refusal(mount, "--read-only")["message"]
    assert "cannot change --no-exec" in refusal(mount, "--no-exec")["message"]
    other_directory = [*mount.command[:-2], "/", mount.path]
    assert "the remote directory" in refusal(mount, command=other_directory)["message"]
    assert refusal(mount, env=new_mount(user="successor", start=False).env)["code"] == "denied"
    with contextlib.closing(Successor(mount)) as lying:
        lying.greet()
        lying.messages[1] = lying.messages[1][:-1] + b"\0"
        lying.ask()
        lying.receive()
        assert b"cannot change --no-exec" in lying.messages[2] and lying.socket.recv(1) == b""
    with contextlib.closing(Successor(mount)) as newer:
        newer.socket.sendall(b"dfsmount" + struct.pack("<I", 999))
        assert newer.socket.recv(100, socket.MSG_WAITALL) == GREETING
    mount.take_over("--strict", "--cache-size", "16MiB")


@pytest.mark.root
def test_root_without_its_capabilities_gets_nothing(new_mount):
    mount = new_mount("--allow-other")
    assert errno_of(os.getxattr, mount.path, "dfs.takeover.secret") in ("ENODATA", "EOPNOTSUPP")
    with contextlib.closing(Successor(mount)) as guessing:
        guessing.socket.sendall(GREETING + bytes(16))
        assert guessing.socket.recv(100, socket.MSG_WAITALL) == GREETING
    contained = ["setpriv", "--bounding-set=-sys_admin", *mount.command]
    assert "CAP_SYS_ADMIN" in refusal(mount, command=contained)["hint"]
    mount.take_over()


@pytest.mark.root
def test_another_local_user_gets_nothing_and_gives_nothing(new_mount):
    mount = new_mount("--allow-other")
    assert as_user(USER, lambda: Successor(mount).socket.recv(1)) == b""
    other = new_mount("--allow-other", uid=USER, start=False)
    error = refusal(mount, command=[*other.command[:-1], mount.path], env=other.env, uid=USER)
    assert error["code"] == "denied" and "local user 0" in error["message"]


def test_one_of_two_takeovers_at_once_serves_in_the_end(new_mount):
    mount = new_mount()
    with opened(mount.path / "f", UPDATE) as fd:
        os.write(fd, b"a")
        both = [mount.spawn("--takeover") for _ in range(2)]
        assert mount.wait() == 0
        until(lambda: any(it.poll() is not None for it in both), "one has failed or was replaced")
        ended, mount.process = sorted(both, key=lambda it: it.returncode is None)
        watchdog.forget(ended.pid)
        ended.stdout.close()
        os.write(fd, b"b")
    assert (mount.path / "f").read_text() == "ab"


def test_without_a_running_mount_it_mounts(new_mount):
    mount = new_mount("--takeover")
    mount.kill()
    mount.start()
    (mount.path / "served").mkdir()


def test_the_disk_cache_keeps_its_file(new_mount, b, tmp_path):
    (b / "f").write_bytes(os.urandom(MIB))
    mount = new_mount("--cache-dir", tmp_path)
    (mount.path / "f").read_bytes()
    mount.take_over()
    until(lambda: mount.metric("dfs_disk_cache_used_bytes"), "the cache is open")
    (mount.path / "f").read_bytes()
    assert mount.metric("dfs_chunk_cache_fetched_bytes_total") == 0 and len(os.listdir(tmp_path)) == 1


def test_a_daemon_tells_systemd_its_pid(new_mount):
    mount = new_mount()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(mount.dir / "notify"))
        env = mount.env | {"NOTIFY_SOCKET": systemd.getsockname()}
        assert run(*mount.command, "--takeover", "--daemon", env=env).stdout.startswith("ready mount=")
        assert mount.wait() == 0
        name, pid = systemd.recv(100, socket.MSG_DONTWAIT).decode().split("=")
    (mount.path / "served").mkdir()
    os.kill(int(pid), signal.SIGTERM)
    until(lambda: not mount.is_mounted(), "the daemon has unmounted")
    assert name == "MAINPID"


def test_a_daemon_inherits_no_file_of_its_mount(new_mount):
    mount = new_mount()
    run(
        "sh",
        "-c",
        'exec "$@" 7>"$0"',
        mount.path / "f",
        *mount.command,
        "--takeover",
        "--daemon",
        env=mount.env,
    )
    assert mount.wait() == 0
    run("fusermount3", "-u", mount.path)


@pytest.mark.root
def test_process_1_is_taken_over_only_from_another_pid_namespace(new_mount):
    mount = new_mount(start=False)
    mount.has_pid_namespace = True
    mount.start()
    inside = ["nsenter", "--pid", "--target", mount.process.pid, *mount.command]
    assert "process 1" in refusal(mount, command=inside)["message"]
    with opened(mount.path / "f", UPDATE) as fd:
        mount.take_over()
        os.write(fd, b"a")
    assert (mount.path / "f").read_text() == "a"


@pytest.mark.root
def test_a_daemon_that_would_die_with_its_container_takes_nothing_over(new_mount):
    mount = new_mount()
    inside = ["unshare", "--pid", "--fork", *mount.command]
    assert "process 1" in refusal(mount, "--daemon", command=inside)["message"]
    (mount.path / "served").mkdir()


def test_a_state_with_an_item_in_each_list_is_restored(new_mount, cluster, remote, b):
    """`MOUNT_BLESS=1` records its messages for the test of their layout, unless that was released."""
    mount = new_mount("--dirty-size", "1MiB")
    (b / "paged").write_bytes(os.urandom(MIB))
    (b / "inline").write_text("inline")
    cluster.dfs("snapshot", "create", remote, "s")
    with contextlib.ExitStack() as stack:
        names = ["paged", "inline", "empty"]
        paged, inline, _ = (stack.enter_context(opened(mount.path / name, UPDATE)) for name in names)
        (b / "inline").write_text("replaced")
        stack.enter_context(opened(mount.path / "inline", os.O_RDONLY))
        fcntl.flock(inline, LOCK_EX)
        stack.enter_context(waiting_for_lock(mount.path / "inline", "flock"))
        os.link(mount.path / "empty", mount.path / "link")
        (mount.path / "paged").unlink()
        os.pwrite(paged, bytes(2 * MIB), MIB)
        os.ftruncate(paged, MIB + 10)
        os.pwrite(paged, b"in memory", 5)
        os.fstat(paged)
        next(stack.enter_context(os.scandir(mount.path / ".snap/s")))
        with contextlib.closing(Successor(mount)) as recorder:
            recorder.proceed()
        mount.take_over()
        assert os.pread(paged, 9, 5) == b"in memory" and os.pread(paged, 99, MIB) == bytes(10)
    if "MOUNT_BLESS" in os.environ:
        text = "".join(f"{message.hex()}\n" for message in recorder.messages)
        (REPOSITORY / "testdata/golden/mount-takeover-2.hex").write_text(text)
    cluster.dfs("snapshot", "rm", remote, "s")
