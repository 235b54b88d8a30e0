"""The busiest thread

One node on loopback has `DFS_WORKERS=8`. Eight client processes each put a large file at the same time,
and then get it. A thread that all bytes pass limits a node however many cores it has, so these figures
also say something about larger machines. To fill a link of 25 Gbit/s, the busiest thread must need less
than 0.35 s for each GiB.
"""

from concurrent.futures import ThreadPoolExecutor

from bench import processor_seconds, thread_seconds
from e2e.harness import MIB, Repeater, run, write_random

WORKERS = 8
CLIENTS = 8
FILE_MIB = 128
# The kernel reports processor time in steps of 10 ms, and a smaller file could take none.
FILE_MIB_MIN = 8
# A pool's thread exits after 2 s of idleness, so a sample has seen all of its work by then.
SAMPLE_SECONDS = 0.25


def measure(cluster, commands):
    """Runs the commands at once. Returns the processor seconds of the node and of its busiest thread."""
    process = cluster.nodes[0].process
    total_before = processor_seconds([process])
    before = thread_seconds(process)
    with Repeater(lambda: thread_seconds(process), SAMPLE_SECONDS) as samples:
        with ThreadPoolExecutor(len(commands)) as pool:
            list(pool.map(lambda command: cluster.dfs(*command), commands))
    busiest = max(
        seconds - before.get(thread, 0)
        for sample in [*samples.results, thread_seconds(process)]
        for thread, seconds in sample.items()
    )
    return processor_seconds([process]) - total_before, busiest


def transfers(bench):
    cluster = bench.cluster(nodes=1, env={"DFS_WORKERS": str(WORKERS)})
    mib = bench.scaled(FILE_MIB, least=FILE_MIB_MIN)
    gib = CLIENTS * mib / 1024
    files = [write_random(bench.memory / str(number), mib * MIB) for number in range(CLIENTS)]
    puts = [("put", file, f"/{file.name}") for file in files]
    gets = [("get", f"/{file.name}", f"{file}.copy") for file in files]
    for verb, commands in [("put", puts), ("get", gets)]:
        total, busiest = measure(cluster, commands)
        column = f"{verb} {CLIENTS} × {mib:,} MiB"
        bench.record("the node's processor time", total / gib, "s/GiB", column)
        bench.record("the busiest thread's processor time", busiest / gib, "s/GiB", column)
        bench.record("the busiest thread's share", 100 * busiest / total, "%", column)
    for file in files:
        run("cmp", file, f"{file}.copy")


PARTS = [transfers]
