"""Erasure coding and compression

Three nodes on loopback. Each policy gets a new cluster and the same random file, and each ratio compares
runs of one round. A put waits for all owners. Memory is the peak of the nodes' sum. The range reads go
through the HTTP API to random offsets. The last get starts once all nodes know that one is down.
"""

import filecmp
import random
import statistics
import time

from bench import STEADY, once, seconds_of
from e2e.harness import MIB, Cluster, Repeater, provide, run, write_random

REPLICAS = "three replicas"
CODED = "2+1"
COMPRESSED = "`--compress`"
POLICIES = {REPLICAS: [], CODED: ["--ec", "2+1"], COMPRESSED: ["--compress"]}
RANGE_BYTES = 4096


def disk_bytes(cluster):
    """Returns the space that the chunk files and packs of all nodes occupy."""
    files = [path for part in ["chunks", "packs"] for path in cluster.dir.glob(f"*/{part}/**/*")]
    return sum(path.stat().st_blocks * 512 for path in files if path.is_file())


def get_seconds(cluster, source):
    target = source.with_name("download")
    seconds = seconds_of(cluster.dfs, "get", "-q", "/file", target)
    assert filecmp.cmp(source, target, shallow=False)
    target.unlink()
    return seconds


def range_read_ms(cluster, size, count):
    def read(start):
        headers = {"range": f"bytes={start}-{start + RANGE_BYTES - 1}"}
        assert len(cluster.api("GET", "/v1/files/file", headers=headers).body) == RANGE_BYTES

    starts = random.Random(1).choices(range(0, size, RANGE_BYTES), k=count)
    return 1000 * statistics.median(seconds_of(read, start) for start in starts)


def kill_follower(cluster):
    leader = cluster.leader()
    victim = next(node for node in reversed(cluster.nodes) if node is not leader)
    victim.kill()

    def is_down(status):
        return any(node["state"] in ("silent", "offline") for node in status["nodes"])

    cluster.wait_for_status(is_down, "the node is down")
    time.sleep(1.5)  # The other nodes learn it with their next heartbeat.


def measure(bench, policy, source):
    """Returns the figures of one policy, by row and unit."""
    size = source.stat().st_size
    figures = {}
    with Cluster(bench.binary) as cluster:
        cluster.start(3, env=STEADY)
        if POLICIES[policy]:
            cluster.dfs("policy", "set", "/", *POLICIES[policy])
        with Repeater(lambda: sum(node.memory_mib() for node in cluster.nodes), 0.05) as memory:
            put = seconds_of(cluster.dfs, "put", "-q", "--ack", "all", source, "/file")
        figures[f"put {size // MIB:,} MiB", "s"] = put
        if policy == COMPRESSED:
            return figures
        if policy == CODED:
            bench.record(
                "disk used by 2+1 beyond 1.5 times the size",
                100 * disk_bytes(cluster) / 1.5 / size - 100,
                "%",
            )
        figures["the nodes' memory in that put", "MiB"] = max(memory.results)
        figures["get", "s"] = get_seconds(cluster, source)
        figures["4 KiB range read", "ms"] = range_read_ms(cluster, size, bench.scaled(500, least=20))
        kill_follower(cluster)
        figures["get with one node down", "s"] = get_seconds(cluster, source)
    return figures


@once
def large_file(bench):
    source = write_random(bench.memory / "file", bench.scaled(1024, least=16) * MIB)
    for number in range(bench.rounds):
        first = number % len(POLICIES)
        order = [*POLICIES][first:] + [*POLICIES][:first]
        results = {policy: measure(bench, policy, source) for policy in order}
        for (row, unit), base in results[REPLICAS].items():
            bench.record(f"{row}, {REPLICAS}", base, unit)
            for policy in [CODED, COMPRESSED]:
                if value := results[policy].get((row, unit)):
                    bench.record(f"{row}, {policy} against {REPLICAS}", value / base, "×")


@once
def compressible_file(bench):
    provide("need", "zstd", "zstd")
    archive = bench.memory / "include.tar"
    run("tar", "-cf", archive, "-C", "/usr", "include")
    run("zstd", "-3", "-q", archive)
    cluster = bench.cluster(nodes=1, env=STEADY)
    cluster.dfs("policy", "set", "/", "--compress")
    cluster.dfs("put", "-q", archive, "/file")
    ratio = disk_bytes(cluster) / archive.with_suffix(".tar.zst").stat().st_size
    bench.record("disk used by a tar of `/usr/include` with `--compress`, against `zstd -3`", ratio, "×")
    get_seconds(cluster, archive)


PARTS = [large_file, compressible_file]
