"""Three nodes

The nodes are on loopback. Rates of requests come from `dfs bench`, and the others from whole `dfs`
processes whose files are in memory. A large put cannot be faster than the host's row, in which `dd` writes
as the nodes do. Five nodes share the same cores, and five replicas apply each change.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor

from bench import STEADY, create_empty_files, load, once, seconds_of, write_tree
from e2e.harness import MIB, run, until, write_random

CHUNK_MIB = 16


def record_requests(bench, cluster, prefix=""):
    phases = load(cluster, "meta", "--clients=128", bench.duration(2))
    bench.record(f"{prefix}create 1 KiB, 128 clients", phases["create"]["per_second"], "/s")
    bench.record(f"{prefix}create 1 KiB, 128 clients, p99", phases["create"]["latency"]["p99_ms"], "ms")
    bench.record(f"{prefix}create, 1 client, median", phases["create, 1 client"]["latency"]["p50_ms"], "ms")
    bench.record(f"{prefix}linearizable stat, 128 clients", phases["stat, linearizable"]["per_second"], "/s")
    bench.record(f"{prefix}rename, 128 clients", phases["rename"]["per_second"], "/s")


def record_transfers(bench, cluster):
    for kib, count in [(4, bench.scaled(10_000)), (128, bench.scaled(1000))]:
        tree = write_tree(bench.memory / f"tree{kib}", [kib << 10] * count, count, count)
        for verb, *paths in [("put", tree, f"/{kib}"), ("get", f"/{kib}", f"{tree}.copy")]:
            seconds = seconds_of(cluster.dfs, verb, "-q", "-r", *paths)
            bench.record(f"`{verb} -r` of {count:,} files of {kib} KiB", count / seconds, "/s")
    mib = bench.scaled(512)
    large = write_random(bench.memory / "large", mib * MIB)
    os.sync()
    for verb, *paths in [("put", large, "/large"), ("get", "/large", f"{large}.copy")]:
        bench.record(f"{verb} {mib:,} MiB", mib / seconds_of(cluster.dfs, verb, "-q", *paths), "MiB/s")
    run("cmp", large, f"{large}.copy")
    seconds = seconds_of(write_chunks, large, bench.disk, len(cluster.nodes))
    bench.record("the host, without dfs: a synced copy of it for each node", mib / seconds, "MiB/s")


def write_chunks(source, directory, copies):
    """Writes as nodes do: one file and one sync for each chunk, with eight chunks in flight."""

    def write(number, offset_mib):
        flags = ["bs=1M", f"skip={offset_mib}", f"count={CHUNK_MIB}", "oflag=direct", "conv=fdatasync"]
        run("dd", f"if={source}", f"of={directory}/{number}", *flags)

    offsets = list(range(0, source.stat().st_size // MIB, CHUNK_MIB)) * copies
    with ThreadPoolExecutor(8 * copies) as pool:
        list(pool.map(write, range(len(offsets)), offsets))


def record_listing(bench, cluster):
    """Leaves the directory /many."""
    count = bench.scaled(100_000)
    create_empty_files(cluster, (f"/many/a-file-with-a-longer-name-{n}" for n in range(count)))
    for _ in range(bench.rounds):
        listed = bench.time(f"`ls -l` of {count:,} entries", cluster.dfs, "ls", "-l", "/many")
        assert listed.stdout.count(b"\n") == count


def requests(bench):
    record_requests(bench, bench.cluster(env=STEADY))


def transfers(bench):
    record_transfers(bench, bench.cluster(env=STEADY))


@once
def listing(bench):
    record_listing(bench, bench.cluster(env=STEADY))


@once
def repair(bench):
    def missing(status):
        return status["ring"]["under_replicated"] - status["ring"]["without_node"]

    def has_offline_node(status):
        return any(node["state"] == "offline" for node in status["nodes"])

    def repaired_at():
        cluster.wait_for_status(lambda status: missing(status) == 0, "the repair ends", 600)
        # The status adds up the nodes' last reports, so it can be 0 before all nodes have counted.
        return cluster.dfs("fsck", "--quick", status=None).returncode == 0 and time.monotonic()

    cluster = bench.cluster(4, STEADY | {"DFS_OFFLINE_AFTER": "5s"})
    for number in range(8):
        cluster.dfs("put", write_random(bench.memory / "file", bench.scaled(128) * MIB), f"/{number}")
    cluster.wait_until_healthy(120)
    lost = cluster.nodes[3]
    lost.kill()
    start = time.monotonic()
    # Replicas count as missing only after the node has been marked offline.
    cluster.wait_for_status(has_offline_node, "the node is offline")
    end = until(repaired_at, "fsck finds no problem", 120)
    bench.record("repair of a lost fourth node, including 5 s of detection", end - start, "s")
    bench.record("size of all files in that cluster", 8 * bench.scaled(128), "MiB")


@once
def five_nodes(bench):
    record_requests(bench, bench.cluster(5, STEADY), "five nodes: ")


PARTS = [requests, transfers, listing, repair, five_nodes]
