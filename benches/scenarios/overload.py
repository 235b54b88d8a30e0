"""Overload

One client of an ordinary user saturates three nodes on loopback. It keeps in flight 1,024 creates of 1 KiB,
two batches of 5,000 creates, or 128 transfers of 1 MiB. Ten such clients then run at once, and retry after
`busy`; then one runs again. No client may fail. The clients share the cores with the nodes.
"""

from bench import once
from e2e.harness import NO_SPLITS, Cluster
from e2e.harness.overload import WORKLOADS, Overload


@once
def workloads(bench):
    for workload, unit in WORKLOADS.items():
        with Cluster(bench.binary) as cluster:
            cluster.start(env=NO_SPLITS)
            # Half the length of the test still has 128 transfers.
            for name, phase in Overload(cluster, bench.scale / 2).run(workload).items():
                row = f"{workload}, {name}"
                bench.record(row, phase.goodput, unit, "goodput")
                bench.record(row, phase.busy_responses, column="`busy` responses")
                bench.record(row, phase.peak_memory_mib, "MiB", "a node's peak memory")


PARTS = [workloads]
