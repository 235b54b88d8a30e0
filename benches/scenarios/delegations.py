"""Delegations and write-behind

Three nodes on loopback. The files of the tree have a median size of 4 KiB, and each change ends with
`sync DIR`. The other client's write is a `mkdir` through a second mount.
"""

import itertools
import signal

from bench import once, seconds_of, source_tree_sizes, write_tree
from e2e.harness import sh, until
from scenarios.mount import start_mount


def small_files(bench):
    files = bench.scaled(2_000)
    write_tree(bench.memory / "tree", source_tree_sizes(files, 0))
    sh("tar cf tree.tar tree; rm -r tree", bench.memory)
    for mode, flags in {"default": [], "write-behind": ["--write-behind"]}.items():
        mount = start_mount(bench, bench.cluster(), *flags)
        bench.time(
            f"{mode}: `tar x` of {files:,} files", sh, f"tar xf {bench.memory}/tree.tar; sync .", mount.path
        )
        mount.restart()
        for row in ["read them through a new mount", "read them again"]:
            bench.time(f"{mode}: {row}", sh, "tar cf - tree | wc -c", mount.path)
        bench.time(f"{mode}: `rm -r`", sh, "rm -r tree; sync .", mount.path)


@once
def recalls(bench):
    cluster = bench.cluster()
    writer = start_mount(bench, cluster, "--strict")
    numbers = itertools.count()

    def write(state):
        # A directory is not delegated again for a while after a recall.
        top = writer.path / str(next(numbers))
        top.mkdir()
        holder = start_mount(bench, cluster, remote=f"/{top.name}")
        if state != "no delegation":
            until(
                lambda: (holder.path / "x").exists() or holder.metric("dfs_mount_delegations"),
                "a delegation",
                interval=0.005,
            )
        if state == "frozen holder":
            holder.process.send_signal(signal.SIGSTOP)
        bench.record(f"another client's write, {state}", 1000 * seconds_of((top / "x").mkdir), "ms")
        holder.process.send_signal(signal.SIGCONT)
        assert (holder.path / "x").exists() and holder.stop() == 0

    for state in ["no delegation", "live holder"] * 5 * bench.rounds + ["frozen holder"]:
        write(state)


PARTS = [small_files, recalls]
