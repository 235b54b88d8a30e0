"""Nodes that die, a lost quorum, a killed mount, and a cluster that is full or has lost a chunk."""

import contextlib
import itertools
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import wait

import pytest

from e2e.harness import MIB, Cluster, background, errno_of, opened, random_bytes, run, until

CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


@contextlib.contextmanager
def suspended(*nodes):
    """Stops the nodes' processes for a while. Unlike `kill` and `start`, this starts no program."""
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    try:
        for node in nodes:
            os.waitid(os.P_PID, node.process.pid, os.WSTOPPED)
        yield
    finally:
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)


def followers(cluster):
    leader = cluster.leader()
    return [node for node in cluster.nodes if node is not leader]


def is_pending(future, seconds=2):
    return not wait([future], timeout=seconds).done


class Writer:
    """Repeats calls that would fail, or leave a trace, if one were applied twice or not at all.

    It is a process, because a restarted node would inherit a thread's files, and wait for a quorum
    to close them.
    """

    SIZES = [100, 50_000, 600_000]  # In the metadata, in the request, and in an upload.

    def __init__(self, directory):
        directory.mkdir()
        context = multiprocessing.get_context("fork")
        self.directory, self._rounds, self._stop = directory, context.RawValue("i"), context.Event()
        self._process = context.Process(target=self._run, daemon=True)
        self._process.start()

    def _content(self, number):
        return random_bytes(self.SIZES[number % 3], f"{self.directory.name}{number}")

    def _run(self):
        with opened(self.directory / "log", CREATE | os.O_APPEND) as log:
            while not self._stop.is_set():
                number = self._rounds.value
                (self.directory / "new").mkdir()
                with opened(self.directory / "new/file", CREATE) as fd:
                    os.write(fd, self._content(number))
                (self.directory / "new/file").rename(self.directory / str(number))
                (self.directory / "new").rmdir()
                os.write(log, b"%d\n" % number)
                os.fsync(log)
                self._rounds.value += 1

    def wait_for_progress(self):
        goal = self._rounds.value + 4
        until(lambda: self._rounds.value >= goal or not self._process.is_alive(), "the writer goes on")
        assert self._process.is_alive(), "a call of the writer has failed"

    def stop_and_verify(self, directory):
        self._stop.set()
        self._process.join()
        assert self._process.exitcode == 0, "a call of the writer has failed"
        numbers = [str(number) for number in range(self._rounds.value)]
        assert sorted(os.listdir(directory)) == sorted([*numbers, "log"])
        assert (directory / "log").read_text().split() == numbers
        for number, name in enumerate(numbers):
            assert (directory / name).read_bytes() == self._content(number), name


@pytest.mark.slow
def test_the_loss_of_any_node_is_only_a_pause(new_cluster, new_mount):
    cluster = new_cluster()
    mount = new_mount(cluster=cluster)
    writers = [Writer(mount.path / name) for name in "abc"]

    def wait_for_progress():
        for writer in writers:
            writer.wait_for_progress()

    for choose in [cluster.leader, cluster.leader, lambda: followers(cluster)[0]]:
        wait_for_progress()
        victim = choose()
        victim.kill()
        wait_for_progress()
        victim.start()
        cluster.wait_until_healthy()
    with suspended(cluster.leader()):
        wait_for_progress()

    other = new_mount(cluster=cluster)
    for writer in writers:
        writer.stop_and_verify(other.path / writer.directory.name)
    cluster.dfs("fsck")


@pytest.mark.slow
def test_calls_wait_for_a_quorum_and_then_succeed(new_cluster, new_mount):
    def make_durably(path):
        path.mkdir()
        if "--write-behind" in mount.command:
            with opened(path, os.O_RDONLY) as fd:
                os.fsync(fd)

    cluster = new_cluster()
    mount = new_mount(cluster=cluster)
    (mount.path / "old").write_text("old")
    (mount.path / "made").mkdir()
    writers = [Writer(mount.path / name) for name in "ab"]

    for victims in [lambda: followers(cluster), lambda: cluster.nodes]:
        writers[0].wait_for_progress()
        victims = victims()
        for node in victims:
            node.kill()
        maker = background(make_durably, mount.path / f"made/{len(victims)}")
        assert is_pending(maker, 5)
        # By now, the lease under which a leader serves reads has ended.
        reader = background((mount.path / "old").read_text)
        assert is_pending(reader, 5)
        for node in victims:
            node.start(wait=False)
        for node in victims:
            node.wait_until_ready()
        assert reader.result() == "old"
        for writer in writers:
            writer.wait_for_progress()
        maker.result()

    for writer in writers:
        writer.stop_and_verify(writer.directory)


@pytest.mark.slow
def test_without_a_quorum_calls_fail_after_the_timeout_and_nothing_is_applied_twice(new_cluster, new_mount):
    cluster = new_cluster()
    mount = new_mount("--timeout", "3s", cluster=cluster)
    victims, log = followers(cluster), mount.path / "log"
    with opened(log, CREATE | os.O_APPEND) as fd:
        os.write(fd, b"before\n")
        os.fsync(fd)
        os.write(fd, b"during\n")
        with suspended(*victims):
            # The leader has the request in its log, and may commit it later.
            assert errno_of(os.fsync, fd) == "EIO"
            started = time.monotonic()
            assert errno_of(os.mkdir, mount.path / "d") == "EIO"
            assert time.monotonic() - started > 2, "the call did not wait"
            assert errno_of(os.open, log, os.O_RDONLY) == "EIO"
            assert errno_of(os.listdir, mount.path) == "EIO"
            assert os.statvfs(mount.path).f_blocks > 0 and mount.path.is_dir()
        until(lambda: cluster.api("PUT", "/v1/dirs/back?parents=true").status < 300, "a quorum")
        os.write(fd, b"after\n")
        os.fsync(fd)
    assert cluster.dfs("cat", "/log").stdout == b"before\nduring\nafter\n"


# Python repeats most calls after EINTR, but not mkdir.
MKDIR = """
import os, signal, sys
signal.signal(signal.SIGCHLD, lambda *_: None)
print(flush=True)
os.mkdir(sys.argv[1])
"""


@pytest.mark.slow
def test_a_call_that_waits_for_a_quorum_is_interrupted_only_to_end_its_process(new_cluster, new_mount):
    cluster = new_cluster()
    mount = new_mount(cluster=cluster)
    fatal, processes = [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], {}
    # A directory for each, because the kernel makes the calls in one directory wait for each other.
    for sig in [*fatal, signal.SIGCHLD]:
        (mount.path / sig.name).mkdir()
    with suspended(*followers(cluster)):
        for sig in [*fatal, signal.SIGCHLD]:
            command = [sys.executable, "-c", MKDIR, mount.path / sig.name / "new"]
            process = processes[sig] = subprocess.Popen(command, stdout=subprocess.PIPE)
            process.stdout.readline()
            assert is_pending(background(process.wait), 1)
            process.send_signal(sig)
        for sig in fatal:
            assert processes[sig].wait(30) != 0
        assert processes[signal.SIGCHLD].poll() is None
    assert processes[signal.SIGCHLD].wait() == 0
    assert (mount.path / "SIGCHLD/new").is_dir()


@pytest.mark.slow
def test_a_mount_without_a_quorum_can_be_unmounted(new_cluster, new_mount):
    cluster = new_cluster()
    idle, busy = (new_mount("--timeout", "10s", cluster=cluster) for _ in range(2))
    for node in cluster.nodes:
        node.kill()

    run("fusermount3", "-u", idle.path)
    assert idle.wait() == 0

    call = background(errno_of, os.mkdir, busy.path / "d")
    assert is_pending(call)
    busy.stop()
    assert not busy.is_mounted()
    assert call.result() in ("EIO", "ENOTCONN", "ECONNABORTED")


@pytest.mark.parametrize(
    ("record_bytes", "records"), [(1000, 5), pytest.param(3 * MIB + 1, 12, marks=pytest.mark.slow)]
)
def test_a_killed_mount_loses_nothing_synced_and_leaves_a_prefix(new_mount, b, record_bytes, records):
    mount = new_mount("--dirty-size", "32MiB")
    data = [random_bytes(record_bytes, seed) for seed in range(3 * records)]
    (mount.path / "closed").write_bytes(data[0])
    (mount.path / "replaced").write_bytes(data[1])
    synced = os.open(mount.path / "synced", CREATE)
    replaced = os.open(mount.path / "replaced", os.O_WRONLY | os.O_TRUNC)
    os.write(replaced, data[2])
    for number, record in enumerate(data):
        os.write(synced, record)
        if number == records - 1:
            os.fsync(synced)
    mount.kill()
    # The writer learns that its last writes may be lost.
    assert [errno_of(os.close, fd) for fd in (synced, replaced)] == ["ENOTCONN"] * 2

    assert (b / "closed").read_bytes() == data[0]
    assert (b / "replaced").read_bytes() in (data[1], data[2])
    kept = (b / "synced").read_bytes()
    assert len(kept) >= records * record_bytes and b"".join(data).startswith(kept)


@pytest.mark.slow
def test_a_mount_that_is_killed_at_any_moment_leaves_a_prefix(new_mount, b):
    mount = new_mount()

    def write(number):
        """Record N overwrites the head of the file and extends its end."""
        offset = 8 + number * 5000
        return [(offset, random_bytes(5000, number)), (0, number.to_bytes(8, "big"))]

    def write_until_killed(path, synced):
        with opened(path, CREATE) as fd:
            for number in itertools.count():
                for offset, data in write(number):
                    os.pwrite(fd, data, offset)
                if number % 7 == 0:
                    os.fsync(fd)
                    synced.append(number)

    for attempt in range(8):
        synced = []
        writer = background(write_until_killed, mount.path / str(attempt), synced)
        until(lambda: len(synced) > attempt or writer.done(), "the writer has synced")
        mount.kill()
        assert isinstance(writer.exception(), OSError)
        mount.restart()

        # A commit that was in flight may still be applied, so look at one version only.
        kept = (b / str(attempt)).read_bytes()
        head, count = int.from_bytes(kept[:8], "big"), (len(kept) - 8) // 5000
        assert head >= synced[-1] and count in (head + 1, head + 2)
        assert kept[8:] == b"".join(write(number)[0][1] for number in range(count))


@pytest.mark.slow
def test_a_writer_waits_while_the_dirty_memory_is_full(new_cluster, new_mount):
    cluster = new_cluster()
    mount = new_mount("--dirty-size", "32MiB", cluster=cluster)
    total_mib, written = 300, []

    def write(fd):
        for number in range(total_mib):
            assert os.write(fd, random_bytes(MIB, number)) == MIB
            written.append(number)

    with opened(mount.path / "large", CREATE) as fd:
        with suspended(*cluster.nodes):
            writer = background(write, fd)
            assert is_pending(writer, 5)
            assert 0 < len(written) <= 64 and mount.memory_mib() < 150
        writer.result()

    with (new_mount(cluster=cluster).path / "large").open("rb") as file:
        for number in range(total_mib):
            assert file.read(MIB) == random_bytes(MIB, number), number
        assert file.read() == b""


@pytest.fixture
def cluster_in_memory():
    """One node with its data on a tmpfs, whose size a test can change."""
    with Cluster(os.environ["DFS"]) as cluster:
        data = cluster.dir / "node0"
        data.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=4g,mode=700", "data", data)
        try:
            cluster.start(nodes=1)
            yield cluster
        finally:
            run("umount", "--lazy", data)


@pytest.mark.slow
@pytest.mark.root
def test_a_full_cluster_gives_enospc_and_still_serves_reads(cluster_in_memory, new_mount):
    cluster, old = cluster_in_memory, random_bytes(MIB)
    mount = new_mount("--dirty-size", "32MiB", cluster=cluster)
    (mount.path / "old").write_bytes(old)
    (mount.path / "unwanted").write_bytes(old)

    def leave_free(mib):
        space = os.statvfs(cluster.nodes[0].data)
        size = (space.f_blocks - space.f_bfree) * space.f_frsize + mib * MIB
        run("mount", "-o", f"remount,size={size}", cluster.nodes[0].data)

    def put():
        return cluster.dfs("put", "--overwrite", "-", "/probe", input=os.urandom(MIB), status=None)

    leave_free(400)
    until(lambda: put().returncode == 9, "the cluster is full")
    # The first fails in close, the second in a write.
    for size in (MIB, 100 * MIB):
        assert errno_of((mount.path / f"new{size}").write_bytes, random_bytes(size, 1)) == "ENOSPC"
    assert errno_of((mount.path / "old").write_bytes, random_bytes(MIB, 2)) == "ENOSPC"
    assert (mount.path / "old").read_bytes() == old
    (mount.path / "unwanted").unlink()

    leave_free(3000)
    until(lambda: put().returncode == 0, "the cluster has free space")
    (mount.path / "later").write_bytes(random_bytes(40 * MIB, 3))
    assert cluster.dfs("cat", "/later").stdout == random_bytes(40 * MIB, 3)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["missing", "corrupt"])
def test_a_chunk_without_a_good_copy_gives_eio_and_never_wrong_bytes(new_cluster, new_mount, fault):
    cluster, data = new_cluster(nodes=1, env={"DFS_CHUNK_SIZE": "8MiB"}), random_bytes(24 * MIB)
    cluster.dfs("put", "-", "/f", input=data)
    node = cluster.nodes[0]
    node.stop()
    middle = data[12 * MIB : 12 * MIB + 100]
    files = [path for path in (node.data / "chunks").rglob("*") if path.is_file()]
    [chunk] = [path for path in files if middle in path.read_bytes()]
    if fault == "missing":
        chunk.unlink()
    else:
        chunk.write_bytes(chunk.read_bytes().replace(middle, bytes(100)))
    node.start()

    mount = new_mount("--timeout", "10s", cluster=cluster)
    with opened(mount.path / "f", os.O_RDONLY) as fd:
        assert os.pread(fd, 100, 20 * MIB) == data[20 * MIB :][:100]
        assert errno_of(os.pread, fd, 100, 12 * MIB) == "EIO"
        assert os.fstat(fd).st_size == len(data)
        assert os.pread(fd, MIB, 0) == data[:MIB]
    assert errno_of((mount.path / "f").read_bytes) == "EIO"
    assert "/f" in mount.log()
