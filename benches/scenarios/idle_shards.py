"""Idle shards

Three nodes on loopback, each with a replica of every shard. A measurement starts once the leaders are
balanced, and lasts two minutes, which include the work that a node does once a minute. They may or may
not include a routine backfill scan, which wakes every shard and then dominates the figure. A slow scan
is repeated less often.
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


@once
def idle_shards(bench):
    cluster = bench.cluster(env=STEADY | {"DFS_MERGE_ENTRIES": "0"})
    processes = [node.process for node in cluster.nodes]
    seconds = bench.scaled(120)
    few, many = bench.scaled(200), bench.scaled(2000)
    percent = {}
    for first, shards in [(1, few), (few, many)]:
        for number in range(first, shards):
            cluster.dfs("mkdir", f"/{number}")
            cluster.dfs("shard", "split", f"/{number}")
        cluster.wait_until_healthy(300)
        wait_until_balanced(cluster, bench.scaled(40))
        before = processor_seconds(processes)
        time.sleep(seconds)
        percent[shards] = 100 * (processor_seconds(processes) - before) / seconds
        bench.record(f"three idle nodes with {shards:,} shards, share of one core", percent[shards], "%")
        for node in cluster.nodes:
            bench.record(f"memory of an idle node with {shards:,} shards", node.memory_mib(), "MiB")
    ratio = percent[many] / max(percent[few], 0.01)
    bench.record(f"processor time with {many:,} shards, relative to {few:,}", ratio)


PARTS = [idle_shards]
