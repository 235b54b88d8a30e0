"""One huge directory

Three nodes on loopback, and empty files with random names of 24 bytes. Creates are measured with two
clients that each `put -r` 10,000 files at a time. To save time, the names between the measurements are
created in their order. A page has 1,000 keys of S3. The memory is that of the largest node. The pause is
the slowest write of one client while half of the first shard is split off. At full scale, the three
databases take about 25 GB, and share one disk and one page cache.
"""

import os
import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

from bench import BATCH_OPERATIONS, once, seconds_of
from e2e.harness import until

from .buckets import fetch_page

NAME_BITS = 96
TREES = 30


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


def create_rate(bench, cluster, directory, files):
    trees = [bench.memory / str(number) for number in range(TREES)]
    for tree in trees:
        tree.mkdir()
        for _ in range(files // TREES):
            os.mknod(f"{tree}/{random.getrandbits(NAME_BITS):024x}")
    with ThreadPoolExecutor(2) as pool:
        seconds = seconds_of(list, pool.map(lambda it: cluster.dfs("-q", "put", "-r", it, directory), trees))
    for tree in trees:
        shutil.rmtree(tree)
    return files / seconds


def pause_of_split(cluster, bucket):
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
            cluster.dfs("shard", "split", f"/s3/{bucket}", "--at=8")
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
    measured = bench.scaled(300_000, least=TREES)
    # The first size is just below the default of `split_entries`.
    small, large = bench.scaled(990_000), bench.scaled(20_000_000)
    for before, names in [(0, small), (small, large)]:
        fill(cluster, directory, names - before - measured)
        cluster.wait_until_healthy(600)
        row = f"{names:,} names"
        bench.record(row, create_rate(bench, cluster, directory, measured), "/s", "creates")
        bench.record(row, max(node.memory_mib() for node in cluster.nodes), "MiB", "memory")
        cluster.wait_until_healthy(600)
        for _ in range(30 * bench.rounds):
            after = f"{random.randrange(0xC000):04x}"
            bench.record(row, 1000 * seconds_of(fetch_page, cluster, bucket, after), "ms", "a page")
        bench.record(row, len(cluster.json("shard", "ls")) - 1, "", "shards")
        if names == small:
            bench.record(row, 1000 * pause_of_split(cluster, bucket), "ms", "pause in a split")


PARTS = [flat_directory]
