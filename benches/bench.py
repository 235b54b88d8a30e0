"""What a part of a scenario works with: sizes, clusters, temporary files, and the record of its figures."""

import contextlib
import itertools
import json
import os
import random
import tempfile
import time
from pathlib import Path

from e2e.harness import MIB, NO_SPLITS, Cluster, write_random

# The names of the two binaries in the results.
DFS = "dfs"
BASELINE = "baseline"
# Settings under which no split disturbs a measurement, and removed files are purged at once.
STEADY = NO_SPLITS | {"DFS_GRACE": "0s"}
BATCH_OPERATIONS = 5000


def once(part):
    """Marks a part that is not called again for each round. It repeats its own steps, or is too long."""
    part.runs_once = True
    return part


class Bench(contextlib.ExitStack):
    """One run of one part on one system. Whatever it starts is stopped at the end of that run."""

    def __init__(self, result, system, binary, peer):
        super().__init__()
        self.binary = binary
        self.peer = peer  # The class of another system, or None for dfs.
        self.rounds = result["parameters"]["rounds"]
        self.scale = result["parameters"]["scale"]
        self.mtu = result["parameters"]["mtu"]
        self.disk = Path(self.enter_context(tempfile.TemporaryDirectory()))
        # With the client's files in memory, only the servers use the disk.
        self.memory = Path(self.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        self._system = system
        self._figures = result["figures"]

    def scaled(self, count, least=1):
        return max(least, round(count * self.scale))

    def duration(self, seconds):
        """Returns the flag that limits each phase of `dfs bench`."""
        return f"--duration={self.scaled(seconds * 1000, least=200)}ms"

    def cluster(self, nodes=3, env=None, gateways=False):
        cluster = self.enter_context(Cluster(self.binary))
        cluster.start(nodes, env=env, gateways=gateways)
        return cluster

    def record(self, row, value, unit="", column=""):
        """Adds a run to a figure."""
        key = {"row": row, "column": column, "system": self._system, "unit": unit}
        figure = next((figure for figure in self._figures if key.items() <= figure.items()), None)
        if figure is None:
            figure = key | {"runs": []}
            self._figures.append(figure)
        figure["runs"].append(round(value, 5))

    def time(self, row, function, *args, **options):
        """Records the duration of a call, and returns its result."""
        start = time.monotonic()
        result = function(*args, **options)
        self.record(row, time.monotonic() - start, "s")
        return result


def seconds_of(function, *args, **options):
    start = time.monotonic()
    function(*args, **options)
    return time.monotonic() - start


def _used_seconds(directory):
    """Returns the user and system time of a process or a thread, from its directory in /proc."""
    fields = (directory / "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def processor_seconds(processes):
    """Returns the user and system time of running processes, including their threads that have exited."""
    return sum(_used_seconds(Path(f"/proc/{process.pid}")) for process in processes)


def thread_seconds(process):
    """Returns the user and system time of each running thread, by its ID."""
    seconds = {}
    for directory in Path(f"/proc/{process.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The thread has just exited.
            seconds[directory.name] = _used_seconds(directory)
    return seconds


def load(cluster, *args):
    """Runs `dfs bench ARGS`, and returns its phases by name."""
    return {phase["phase"]: phase for phase in cluster.json("bench", *args, "--scratch", cluster.dir)}


def root_leader(cluster):
    """Returns the node that leads the root group."""
    leader = next(shard["leader"] for shard in cluster.json("status")["shards"] if shard["shard"] == 0)
    return next(node for node in cluster.nodes if node.id == leader)


def batches(operations):
    """Yields the operations as inputs of `dfs batch`."""
    operations = iter(operations)
    while batch := list(itertools.islice(operations, BATCH_OPERATIONS)):
        yield "\n".join(map(json.dumps, batch)).encode()


def create_empty_files(cluster, paths):
    """Creates remote files and their directories. The files of a directory must be adjacent."""

    def operations():
        for directory, files in itertools.groupby(paths, os.path.dirname):
            yield {"op": "mkdir", "path": directory, "parents": True}
            yield from ({"op": "put", "path": path, "data": ""} for path in files)

    for batch in batches(operations()):
        cluster.dfs("-q", "batch", "-", input=batch)


def source_tree_sizes(count, seed, log_median=8.3):
    """Returns file sizes that are log-normal, by default with a median of 4 KiB as in a source tree."""
    rng = random.Random(seed)
    return [min(int(rng.lognormvariate(log_median, 1.5)), 2 * MIB) for _ in range(count)]


def write_tree(top, sizes, per_directory=20, per_parent=200):
    """Writes local files of random content, so that no system gains from compression or deduplication."""
    for number, size in enumerate(sizes):
        write_random(top / f"d{number // per_parent}/e{number // per_directory}/f{number}", size)
    return top
