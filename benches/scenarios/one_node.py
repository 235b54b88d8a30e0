"""One node

The measurements of [three nodes](#three-nodes) without replication, and a node's start and purge.
"""

import time

from bench import STEADY, create_empty_files, load, once
from e2e.harness import Cluster

from .cluster import record_listing, record_requests, record_transfers


def rates(bench):
    cluster = bench.enter_context(Cluster(bench.binary))
    start = time.monotonic()
    node = cluster.add_node(env=STEADY, gateways=False)
    cluster.dfs("put", "-", "/first", input=b"small")
    bench.record("first start and first put", time.monotonic() - start, "s")
    bench.record("memory after that", node.memory_mib(), "MiB")
    record_requests(bench, cluster)
    record_transfers(bench, cluster)
    bench.record("memory after all of these", node.memory_mib(), "MiB")


@once
def purge(bench):
    def record_creates(when):
        phases = load(cluster, "meta", "--clients=16", f"--files={bench.scaled(10_000)}")
        bench.record(
            f"create, 16 clients, p99, {when} their purge", phases["create"]["latency"]["p99_ms"], "ms"
        )

    cluster = bench.cluster(1, STEADY)
    record_listing(bench, cluster)
    record_creates("before")
    start = time.monotonic()
    bench.time("`rm -r` of those entries", cluster.dfs, "rm", "-r", "/many")
    record_creates("during")
    cluster.wait_until_purged(600)
    bench.record("until the purge and the creates have ended", time.monotonic() - start, "s")


@once
def restart(bench):
    count = bench.scaled(1_000_000)
    cluster = bench.cluster(1, STEADY)
    create_empty_files(cluster, (f"/{n // 10_000}/{n}" for n in range(count)))
    node = cluster.nodes[0]
    for _ in range(bench.rounds):
        node.kill()
        start = time.monotonic()
        node.start()
        cluster.dfs("ls", "/")
        bench.record(f"restart after a kill, with {count:,} empty files", time.monotonic() - start, "s")
        bench.record("memory after the restart", node.memory_mib(), "MiB")


PARTS = [rates, purge, restart]
