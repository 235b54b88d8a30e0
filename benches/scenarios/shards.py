"""Several shards

Three nodes on loopback. Moves go to another shard unless the row says otherwise. More shards cannot raise
the rate of creates on the same cores: each log entry has a fixed cost, and fewer requests share it.
"""

import itertools
import time

from bench import STEADY, create_empty_files, load, once, processor_seconds, seconds_of
from e2e.harness import Repeater


def across_shards(bench):
    phases = load(bench.cluster(env=STEADY), "shards", "--files=100", "--size=1KiB", bench.duration(1))
    for phase, row in [
        ("mv a file, 1 client", "move a file, 1 client"),
        ("mv a directory of 1000", "move a directory of 1,000 files"),
        ("batch of 1000, 1 shards", "batch of 1,000 creates in one shard"),
        ("batch of 1000, 8 shards", "batch of 1,000 creates in 8 shards"),
    ]:
        bench.record(f"{row}, median", phases[phase]["latency"]["p50_ms"], "ms")
    bench.record("move a file, 64 clients", phases["mv a file"]["per_second"], "/s")
    bench.record("move a file, 64 clients, slowest", phases["mv a file"]["latency"]["max_ms"], "ms")
    bench.record("create 1 KiB in one shard", phases["creates, 1 shard"]["per_second"], "/s")
    bench.record("create 1 KiB in 16 shards", phases["creates, 16 shards"]["per_second"], "/s")


@once
def large_directories(bench):
    count = bench.scaled(250_000)
    cluster = bench.cluster(env=STEADY)
    create_empty_files(cluster, (f"/{top}/{n}" for top in ["split", "moved"] for n in range(count)))
    names = itertools.count()
    with Repeater(lambda: seconds_of(cluster.dfs, "mkdir", f"/split/new{next(names)}")) as writer:
        bench.time(f"`dfs shard split` of {count:,} files", cluster.dfs, "shard", "split", "/split")
        cluster.wait_until_healthy(120)
    bench.record("slowest `dfs mkdir` there meanwhile", max(writer.results), "s")
    bench.time(f"`dfs mv` of {count:,} files within a shard", cluster.dfs, "mv", "/moved", "/renamed")
    bench.time("the same to another shard, which splits them off", cluster.dfs, "mv", "/renamed", "/split/in")
    bench.time("the same again, now as a shard", cluster.dfs, "mv", "/split/in", "/moved")
    cluster.dfs("fsck")


@once
def idle_groups(bench):
    cluster = bench.cluster(env=STEADY)
    processes = [node.process for node in cluster.nodes]
    seconds = bench.scaled(5)
    groups = 2  # The root group and the first shard.
    for target in [groups, bench.scaled(200, least=4)]:
        while groups < target:
            cluster.dfs("mkdir", f"/{groups}")
            cluster.dfs("shard", "split", f"/{groups}")
            groups += 1
        cluster.wait_until_healthy()
        time.sleep(seconds)  # Lets the groups quiesce.
        before = processor_seconds(processes)
        time.sleep(seconds)
        percent = 100 * (processor_seconds(processes) - before) / seconds
        bench.record(f"three idle nodes with {groups} groups, share of one core", percent, "%")
        for node in cluster.nodes:
            bench.record(f"memory of an idle node with {groups} groups", node.memory_mib(), "MiB")


PARTS = [across_shards, large_directories, idle_groups]
