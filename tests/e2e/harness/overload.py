"""Overloads a cluster with the clients of an ordinary user. They retry after `busy`, and must not fail."""

import json
import math
import os
import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from .checks import MIB, write_random
from .processes import Repeater

# The methods of `Overload` of which one client saturates three nodes, and the unit of their goodput.
WORKLOADS = {"requests": "/s", "batches": "/s", "uploads": "MiB/s", "downloads": "MiB/s"}
_CLIENTS = {"before": 1, "overloaded": 10, "after": 1}
_BATCH_FILES = 5000


@dataclass
class Phase:
    goodput: float
    busy_responses: int
    peak_memory_mib: float  # Of the largest node.


class Overload:
    """A workload prepares the input of one client, and returns the function that is that client.

    The function returns how many units it has completed, and in how many seconds.
    """

    def __init__(self, cluster, scale):
        """`scale` multiplies the length of each phase. At 1, the clients need 3 GB in /dev/shm."""
        self.cluster = cluster
        self.scale = scale
        self.files = math.ceil(256 * scale)
        self.user = cluster.login("ann")
        cluster.dfs("mkdir", "/load")
        cluster.dfs("chown", "ann", "/load")

    def run(self, workload):
        """Runs one client, then ten, then one again. Returns each `Phase` by name."""
        phases = {}
        for name, count in _CLIENTS.items():
            self.cluster.wait_until_healthy()
            with tempfile.TemporaryDirectory(dir="/dev/shm") as local:
                prepare = getattr(self, workload)
                phases[name] = self._measure([prepare(Path(local, f"{name}{n}")) for n in range(count)])
        return phases

    def requests(self, local):
        """1,024 creates of 1 KiB in flight, and then as many stats and renames."""

        def client():
            flags = ["--dir=/load", "--one-directory", "--clients=1024", "--files=10000000"]
            duration = f"--duration={math.ceil(10_000 * self.scale)}ms"
            phases = self.cluster.json(*self.user, "bench", "meta", *flags, duration)
            return next((it["count"], it["seconds"]) for it in phases if it["phase"] == "create")

        return client

    def batches(self, local):
        """Two batches of 5,000 creates in flight."""
        self.cluster.dfs(*self.user, "mkdir", f"/load/{local.name}")
        commands = []
        for batch in range(math.ceil(20 * self.scale)):
            paths = (f"/load/{local.name}/{batch}-{number}" for number in range(_BATCH_FILES))
            file = local.with_suffix(f".{batch}")
            file.write_text("\n".join(json.dumps({"op": "put", "path": path, "data": ""}) for path in paths))
            commands.append(["batch", file])
        return self._client(len(commands) * _BATCH_FILES, *commands)

    def uploads(self, local):
        """128 uploads of 1 MiB in flight."""
        for number in range(self.files):
            write_random(local / str(number), MIB)
        return self._client(self.files, ["put", "-r", "-j", 128, local, f"/load/{local.name}"])

    def downloads(self, local):
        """128 downloads of 1 MiB in flight."""
        if self.cluster.dfs("stat", "/load/source", status=None).returncode != 0:
            self.uploads(local.with_name("source"))()
        return self._client(self.files, ["get", "-r", "-j", 128, "/load/source", local])

    def _client(self, units, *commands):
        def client():
            start = time.monotonic()
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(lambda command: self.cluster.dfs(*self.user, "-q", *command), commands))
            return units, time.monotonic() - start

        return client

    def _measure(self, clients):
        os.sync()
        busy_before = self._busy_responses()
        memory = Repeater(lambda: max(node.memory_mib() for node in self.cluster.nodes), 0.1)
        with memory, ThreadPoolExecutor(len(clients)) as pool:
            units, seconds = zip(*pool.map(lambda client: client(), clients))
        return Phase(sum(units) / max(seconds), self._busy_responses() - busy_before, max(memory.results))

    def _busy_responses(self):
        total = 0
        for node in self.cluster.nodes:
            response = self.cluster.api("GET", "/metrics", node=node.index)
            assert response.status == 200, response
            total += sum(
                map(int, re.findall(rb'dfs_call_failures_total.*code="busy".* (\d+)', response.body))
            )
        return total
