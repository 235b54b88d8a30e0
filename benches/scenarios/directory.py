"""One huge directory

Three nodes on loopback, and empty files with random names of 24 bytes. Creates are measured with two
clients that each `put -r` 10,000 files at a time: first 300,000, which about fill a memtable, and for the
sustained rate 900,000 more. To save time, the names between the measurements are created in their order.
A page has 1,000 keys of S3, from any node. The memory is the peak of any node during the creates. The
pause is the slowest write of one client during a split.

At full scale, the three databases share one disk. They are locked into the page cache,
which some virtual machines would empty. Without it, every create waits for a read from the disk.
"""

import ctypes
import mmap
import os
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from bench import BATCH_OPERATIONS, once, processor_seconds, seconds_of
from e2e.harness import until

from .buckets import fetch_page

NAME_BITS = 96
TREE_FILES = 10_000
READ_BYTES = 128 << 10


def fill(cluster, directory, count):
    """Each batch has the random names of one interval."""
    parts = max(1, count // BATCH_OPERATIONS)
    width = 2**NAME_BITS // parts

    def apply(part):
        numbers = (part * width + random.randrange(width) for _ in range(count // parts))
        lines = (f'{{"op":"put","path":"{directory}/{number:024x}","data":""}}' for number in numbers)
        cluster.dfs("-q", "batch", "-", input="\n".join(lines).encode())

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(apply, range(parts)))


def measure_creates(bench, cluster, directory, files):
    """Returns the files per second, and the peak memory in MiB."""
    trees = [bench.memory / str(number) for number in range(max(1, files // TREE_FILES))]
    for tree in trees:
        tree.mkdir()
        for _ in range(files // len(trees)):
            os.mknod(f"{tree}/{random.getrandbits(NAME_BITS):024x}")
    memory = []

    def put(tree):
        cluster.dfs("-q", "put", "-r", tree, directory)
        memory.extend(node.memory_mib() for node in cluster.nodes)

    with ThreadPoolExecutor(2) as pool:
        seconds = seconds_of(list, pool.map(put, trees))
    for tree in trees:
        shutil.rmtree(tree)
    return files / seconds, max(memory)


def wait_until_idle(cluster):
    """Waits for the end of flushes and splits."""
    processes = [node.process for node in cluster.nodes]

    def is_idle():
        before = processor_seconds(processes)
        time.sleep(4)
        return processor_seconds(processes) - before < 0.6

    until(is_idle, "the nodes are idle", seconds=600)


def lock_in_memory(bench, file):
    """Keeps the present pages of a file cached until the scenario ends, if this user may do so."""
    with file.open("r+b") as opened:
        pages = bench.enter_context(mmap.mmap(opened.fileno(), 0))
    # Without it, the kernel would read large folios, which a database's own writes do not create.
    pages.madvise(mmap.MADV_RANDOM)
    for offset in range(0, len(pages), READ_BYTES):
        pages.madvise(mmap.MADV_WILLNEED, offset, READ_BYTES)
    ctypes.CDLL(None).mlock(ctypes.byref(ctypes.c_char.from_buffer(pages)), ctypes.c_size_t(len(pages)))


def pause_of_split(cluster, bucket, at):
    times = []
    done = threading.Event()

    def put():
        assert cluster.raw("PUT", f"/{bucket}/{random.getrandbits(NAME_BITS):024x}").status == 200

    def write():
        while not done.is_set():
            times.append(seconds_of(put))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            cluster.dfs("shard", "split", f"/s3/{bucket}", f"--at={at}")
            written = len(times)
            until(lambda: len(times) > written + 100 or writer.done(), "writes go on")
        finally:
            done.set()
        writer.result()
    return max(times)


@once
def flat_directory(bench):
    cluster = bench.cluster(gateways=True, env={"DFS_SPLIT_RATE": "0"})
    bucket = cluster.bucket()
    directory = f"/s3/{bucket}"
    cluster.dfs("shard", "split", directory)
    measured = bench.scaled(300_000)
    # The first size is just below the default of `split_entries`.
    small, large = bench.scaled(990_000), bench.scaled(20_000_000)
    for before, names, boundary in [(0, small, "8"), (small + 3 * measured, large, "fd0g")]:
        fill(cluster, directory, names - before - measured)
        cluster.wait_until_healthy(600)
        for node in cluster.nodes:
            lock_in_memory(bench, node.data / "meta/data.mdb")
        wait_until_idle(cluster)
        row = f"{names:,} names"
        rate, memory = measure_creates(bench, cluster, directory, measured)
        bench.record(row, rate, "/s", "creates")
        cluster.wait_until_healthy(600)
        wait_until_idle(cluster)
        for turn in range(60 * bench.rounds):
            after = f"{random.randrange(0xC000):04x}"
            bench.record(row, 1000 * seconds_of(fetch_page, cluster, bucket, after, turn % 3), "ms", "a page")
        bench.record(row, len(cluster.json("shard", "ls")) - 1, "", "shards")
        bench.record(row, 1000 * pause_of_split(cluster, bucket, boundary), "ms", "pause in a split")
        rate, later_memory = measure_creates(bench, cluster, directory, 3 * measured)
        bench.record(row, rate, "/s", "sustained creates")
        bench.record(row, max(memory, later_memory), "MiB", "memory")


PARTS = [flat_directory]
