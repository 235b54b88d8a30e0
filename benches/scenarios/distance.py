"""Round trips

A relay in front of each of three nodes adds 50 ms, for the client and between the nodes. A figure is the
time of a whole command divided by that. The files of the tree have 1,000 bytes, and 40 share a directory.
"""

import sys

import relay
from bench import once, seconds_of, write_tree
from e2e.harness import MIB, Cluster, run, running, until, write_random

ROUND_TRIP_MS = 50


def add_distant_node(bench, cluster):
    """Returns the address of its relay."""
    log = bench.disk / f"relay{len(cluster.nodes)}"
    bench.enter_context(running(sys.executable, relay.__file__, ROUND_TRIP_MS, log=log))
    relay_port, node_port = until(log.read_text, "the relay starts").split()
    address = f"{relay.HOST}:{relay_port}"
    cluster.add_node(args=["--advertise", address], gateways=False, port=node_port)
    return address


@once
def commands(bench):
    cluster = bench.enter_context(Cluster(bench.binary))
    relays = ",".join(add_distant_node(bench, cluster) for _ in range(3))
    cluster.wait_until_healthy()
    files = bench.scaled(1000)

    def measure(row, *args):
        bench.record(row, seconds_of(cluster.dfs, "--cluster", relays, *args) * 1000 / ROUND_TRIP_MS)

    for number in range(bench.rounds):
        for unit, size in [("KiB", 1024), ("MiB", MIB)]:
            file = write_random(bench.memory / f"{unit}{number}", size)
            measure(f"put 1 {unit}", "put", file, f"/{file.name}")
            measure(f"get 1 {unit}", "get", f"/{file.name}", f"{file}.copy")
            run("cmp", file, f"{file}.copy")
        measure("`stat`", "stat", "/KiB0")
        tree = write_tree(bench.memory / f"tree{number}", [1000] * files, per_directory=40)
        measure(f"`put -r` of {files:,} files", "put", "-r", tree, f"/{tree.name}")
        measure("`get -r` of them", "get", "-r", f"/{tree.name}", f"{tree}.copy")
        measure("`ls -R` of them", "ls", "-R", f"/{tree.name}")
        run("diff", "-r", tree, f"{tree}.copy")


PARTS = [commands]
