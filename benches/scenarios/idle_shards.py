"""Idle shards

Two clusters of three nodes on loopback, measured at the same time. Each node has a replica of every shard.
The measurement starts once the leaders are balanced, and lasts ten minutes, the usual interval of the
backfill scan. The shards have no chunks, so there is no garbage collection, which would wake them.
"""

import time

from bench import STEADY, once, processor_seconds
from e2e.harness import until


def wait_until_balanced(cluster, quiet_seconds):
    def has_stable_leaders():
        before = [shard["term"] for shard in cluster.json("shard", "ls")]
        time.sleep(quiet_seconds)
        return before == [shard["term"] for shard in cluster.json("shard", "ls")]

    # A baseline before 0.27 moves one leader in five seconds.
    until(has_stable_leaders, "the leaders stay where they are", seconds=3 * 3600)


def cluster_with(bench, shards):
    cluster = bench.cluster(env=STEADY | {"DFS_MERGE_ENTRIES": "0"})
    for number in range(1, shards):
        cluster.dfs("mkdir", f"/{number}")
        cluster.dfs("shard", "split", f"/{number}")
    return cluster


@once
def idle_shards(bench):
    seconds = bench.scaled(600)
    few, many = bench.scaled(200), bench.scaled(2000)
    clusters = {shards: cluster_with(bench, shards) for shards in [many, few]}
    for cluster in clusters.values():
        cluster.wait_until_healthy(300)
        wait_until_balanced(cluster, bench.scaled(40))

    def used(shards):
        return processor_seconds([node.process for node in clusters[shards].nodes])

    before = {shards: used(shards) for shards in clusters}
    time.sleep(seconds)
    percent = {shards: 100 * (used(shards) - before[shards]) / seconds for shards in clusters}
    for shards in [few, many]:
        bench.record(f"three idle nodes with {shards:,} shards, share of one core", percent[shards], "%")
        for node in clusters[shards].nodes:
            bench.record(f"memory of an idle node with {shards:,} shards", node.memory_mib(), "MiB")
    ratio = percent[many] / max(percent[few], 0.01)
    bench.record(f"processor time with {many:,} shards, relative to {few:,}", ratio)


PARTS = [idle_shards]
