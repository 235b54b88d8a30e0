"""Threads, signals, forks, pickles and the end of the interpreter."""

import ctypes
import gc
import pickle
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dfs
import fsspec
import pytest

from e2e.harness import MIB, random_bytes, until

from .support import identity_of, in_fork, program

pytestmark = pytest.mark.filterwarnings("ignore:.*is multi-threaded")

# Each call waits until it is interrupted.
WAITS = """
import dfs, sys
client, d = dfs.connect(), sys.argv[1]
watch = client.watch(d)
for wait in [lambda: client.lock(d + "/f"), watch.poll, lambda: dfs.connect("127.0.0.1:9", timeout=999)]:
    try:
        print("waiting", flush=True)
        wait()
    except KeyboardInterrupt:
        print("interrupted", flush=True)
client.write(d + "/after", b"")
print(watch.poll().path)
"""

UNFINISHED = """
import dfs, sys, threading
client, d = dfs.connect(), sys.argv[1]
lock = client.lock(d + "/lock")
file = client.open(d + "/f", "w")
file.write("x" * 2_000_000)
threading.Thread(target=client.watch(d).poll, daemon=True).start()
"""

# The child leaves every block, and runs the interpreter's whole clean-up.
FORKED = """
import dfs, fsspec, os, sys
client, fs, d = dfs.connect(), fsspec.filesystem("dfs"), sys.argv[1]
with client.lock(d + "/f") as lock, lock.client.open(d + "/f", "w") as file:
    with client.batch() as batch, fs.transaction:
        file.write("x" * 2_000_000)
        batch.append(d + "/log", b"once")
        fs.pipe(d + "/large", bytes(300_000))
        if os.fork():
            assert os.wait()[1] == 0
            assert [it.name for it in client.ls(d)] == ["child"]
            file.write("y")
        else:
            fs.pipe(d + "/child", b"")
"""


def test_a_waiting_thread_lets_others_run(client, d):
    with ThreadPoolExecutor() as pool:
        with client.lock(f"{d}/f"):
            before = client.request_counts()
            waiter = pool.submit(client.lock, f"{d}/f", wait=30)
            until(lambda: client.request_counts() != before, "the other thread asks for the lock")
        waiter.result().release()


@pytest.mark.slow
def test_a_lock_is_renewed_while_the_gil_is_held(client, d):
    with client.lock(f"{d}/f", ttl=3) as lock:
        ctypes.PyDLL(None).sleep(5)
        lock.client.write(f"{d}/f", b"")


def test_ctrl_c_interrupts_each_wait_and_leaves_the_client_usable(client, cluster, d):
    with client.lock(f"{d}/f"), program(cluster, "-c", WAITS, d) as process:
        for _ in range(3):
            assert process.stdout.readline() == "waiting\n"
            until(lambda: ") S " in Path(f"/proc/{process.pid}/stat").read_text(), "it waits")
            process.send_signal(signal.SIGINT)
            assert process.stdout.readline() == "interrupted\n"
        assert process.stdout.readline() == f"{d}/after\n"


def test_the_end_of_a_program_releases_its_locks_and_discards_its_files(client, cluster, d):
    with program(cluster, "-c", UNFINISHED, d) as process:
        assert process.wait(60) == 0
    client.lock(f"{d}/lock", wait=0).release()
    assert client.ls(d) == []


def test_a_child_ends_nothing_that_its_parent_has_started(client, cluster, d):
    with program(cluster, "-c", FORKED, d) as process:
        assert process.wait(60) == 0
    assert {it.name: it.size for it in client.ls(d)} == {
        "child": 0,
        "f": 2_000_001,
        "large": 300_000,
        "log": 4,
    }


@pytest.mark.slow
def test_children_and_grandchildren_of_a_busy_parent_use_inherited_objects(client, fs, d):
    data = random_bytes(2 * MIB)
    fs.pipe(f"{d}/f", data)
    file, watch, lock = fs.open(f"{d}/f"), client.watch(d), client.lock(f"{d}/lock")
    fs.pipe(f"{d}/f", b"newer")

    def work():
        file.seek(0)
        assert file.read() == data
        fs.pipe(f"{d}/copy", data)
        client.append(f"{d}/log", b"x")
        with pytest.raises(RuntimeError, match="parent process"):
            lock.client.write(f"{d}/lock", b"")
        gc.collect()

    def child():
        work()
        assert watch.poll(60).kind == "update"
        in_fork(work)

    def keep_busy():
        while not stop.is_set():
            fs.pipe(f"{d}/busy", data)

    stop = threading.Event()
    with lock, ThreadPoolExecutor() as pool:
        busy = [pool.submit(keep_busy) for _ in range(3)]
        try:
            for _ in range(10):
                in_fork(child)
        finally:
            stop.set()
    assert [it.exception() for it in busy] == [None] * 3
    assert client.read(f"{d}/log") == b"x" * 20


def test_pickles_hold_no_secret(cluster, d):
    fs = fsspec.filesystem("dfs", identity=identity_of(cluster))
    fs.pipe(f"{d}/f", b"data")
    pickled = pickle.dumps([fs, fs.client, fs.open(f"{d}/f"), fs.client.watch(d)])
    secrets = re.findall(rb"[\w+/]{40,}", identity_of(cluster).read_bytes())
    assert secrets and not any(secret in pickled for secret in secrets)
    copy, client, file, _ = pickle.loads(pickled)
    assert copy.cat(f"{d}/f") == client.read(f"{d}/f") == file.read() == b"data"
    with dfs.Client().lock(f"{d}/f") as lock, lock.client.open(f"{d}/f", "wb") as writer:
        for secret in [lock, lock.client, fsspec.filesystem("dfs", client=lock.client), writer]:
            with pytest.raises(TypeError, match="cannot be pickled"):
                pickle.dumps(secret)
