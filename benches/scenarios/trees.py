"""Sync, appends, copies and sparse files

Three nodes on loopback. Each time is that of a whole process.
"""

import os

from bench import once, write_tree
from e2e.harness import MIB, provide, run, write_random


@once
def sync(bench):
    provide("need", "rsync", "rsync")
    count = bench.scaled(50_000)
    cluster = bench.cluster()
    tree = write_tree(bench.memory / "tree", [100] * count, per_directory=100, per_parent=3200)
    mirror = bench.memory / "mirror"
    bench.time(
        f"first `sync -a` of {count:,} files of 100 bytes", cluster.dfs, "sync", "-aq", tree, "dfs:/tree"
    )
    cluster.dfs("sync", "-aq", "dfs:/tree", mirror)
    for _ in range(bench.rounds):
        for way, *paths in [("to", tree, "dfs:/tree"), ("from", "dfs:/tree", mirror)]:
            report = bench.time(f"the same unchanged, {way} the cluster", cluster.json, "sync", "-a", *paths)
            assert report["unchanged"] == count and report["updated"] == 0, report
        bench.time("the same with a local `rsync -a`", run, "rsync", "-a", f"{tree}/", mirror)


@once
def append(bench):
    parts = bench.scaled(640)
    cluster = bench.cluster()
    file = bench.memory / "file"
    cluster.dfs("put", write_random(file, 16 * MIB), "/part")
    cluster.dfs("concat", *["/part"] * parts, "/large")
    for number in range(20 * bench.rounds):
        bench.time("create 1 KiB", cluster.dfs, "put", write_random(file, 1024), f"/{number}")
        row = f"append 1 KiB to a file of {16 * parts:,} MiB"
        bench.time(row, cluster.dfs, "append", write_random(file, 1024), "/large")


@once
def copy(bench):
    count = bench.scaled(500)
    cluster = bench.cluster()
    cluster.dfs("put", "-r", write_tree(bench.memory / "files", [MIB] * count, count, count), "/files")
    # Each round copies to a new shard, which has no reference to the chunks yet.
    for number in range(bench.rounds):
        cluster.dfs("mkdir", f"/{number}")
        cluster.dfs("shard", "split", f"/{number}")
        row = f"`cp -r` of {count:,} files of 1 MiB to another shard"
        bench.time(row, cluster.dfs, "cp", "-r", "/files", f"/{number}/files")


def sparse(bench):
    def stored_mib(status):
        return sum(node["chunk_bytes"] for node in status["nodes"]) / MIB

    gib = bench.scaled(100)
    cluster = bench.cluster()
    path = bench.disk / "sparse"
    download = bench.disk / "download"
    with path.open("wb") as file:
        file.truncate(gib << 30)
        for piece in range(16):
            os.pwrite(file.fileno(), os.urandom(MIB // 16), piece * (gib << 30) // 16)
    bench.time(f"put a file of {gib} GiB that has 1 MiB of data", cluster.dfs, "put", path, "/sparse")
    bench.time("get that file", cluster.dfs, "get", "/sparse", download)
    cluster.wait_for_status(lambda status: stored_mib(status) >= 3, "the status counts the chunks")
    bench.record("its chunks on all nodes together", stored_mib(cluster.json("status")), "MiB")
    bench.record("disk space of the download", download.stat().st_blocks * 512 / MIB, "MiB")


PARTS = [sync, append, copy, sparse]
