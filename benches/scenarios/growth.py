"""A growing namespace

Two clients create empty files with random names of 24 bytes in 2,000 directories, in batches of 5,000, on
three nodes on loopback. The memory is that of the largest node. The database and the bytes written since
the previous row are those of one node; the latter vary with the number of flushes in that time.
"""

import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import batches, once
from e2e.harness import run

DIRECTORIES = [f"/t/{parent}/{child}" for parent in range(40) for child in range(50)]
STEPS = 4


def written_bytes(node):
    return int(re.search(r"\nwrite_bytes: (\d+)", Path(f"/proc/{node.process.pid}/io").read_text())[1])


@once
def creates(bench):
    files = bench.scaled(500_000)
    cluster = bench.cluster()
    first = cluster.nodes[0]
    cluster.dfs("mkdir", "-p", *DIRECTORIES)
    for entries in range(files, STEPS * files + 1, files):
        paths = (f"{random.choice(DIRECTORIES)}/{random.randbytes(12).hex()}" for _ in range(files))
        inputs = list(batches({"op": "put", "path": path, "data": ""} for path in paths))
        written = written_bytes(first)
        start = time.monotonic()
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda batch: cluster.dfs("-q", "batch", "-", input=batch), inputs))
        row = f"{entries:,} entries"
        bench.record(row, files / (time.monotonic() - start), "/s", "creates")
        bench.record(row, max(node.memory_mib() for node in cluster.nodes), "MiB", "memory")
        database_bytes = int(run("du", "-sB1", first.data / "meta").stdout.split()[0])
        bench.record(row, database_bytes // entries, "B", "database per entry")
        bench.record(row, (written_bytes(first) - written) // files, "B", "written per create")


PARTS = [creates]
