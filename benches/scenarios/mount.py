"""A mount's throughput and memory

Three nodes on loopback. Each read drops its data, and follows a drop of the machine's page cache. The
memory is that of one mount with a cache of 64 MiB, which it includes. The files that it writes have the
same content, which the nodes store once.
"""

import contextlib
import os
import subprocess
from pathlib import Path

from bench import create_empty_files, once, seconds_of
from e2e.harness import MIB, Mount, Repeater, provide, run, write_random


def start_mount(bench, cluster, *flags, remote="/"):
    provide("need", "fusermount3", "fuse3")
    mount = bench.enter_context(contextlib.closing(Mount(cluster, remote, flags)))
    mount.start()
    return mount


def drop_page_cache(bench):
    # A trial run should not slow down the rest of the machine.
    if bench.scale >= 1:
        os.sync()
        Path("/proc/sys/vm/drop_caches").write_text("3")


def large_file(bench):
    mib = bench.scaled(512)
    cluster = bench.cluster()
    mount = start_mount(bench, cluster)
    local = bench.memory / "large"
    remote = mount.path / "mounted"

    def measure(row, command):
        seconds = seconds_of(subprocess.check_call, command, env=cluster.env, stdout=subprocess.DEVNULL)
        bench.record(f"{mib:,} MiB, {row}", mib / seconds, "MiB/s")

    write_random(local, mib * MIB)
    measure("`dfs put`", cluster.command("put", "-q", local, "/native"))
    drop_page_cache(bench)
    measure("`dfs get`", cluster.command("get", "-q", "/native", "-"))
    write_random(local, mib * MIB)
    measure("write with `fsync`", ["dd", f"if={local}", f"of={remote}", "bs=1M", "conv=fsync", "status=none"])
    drop_page_cache(bench)
    mount.restart()
    measure("read through a new mount", ["dd", f"if={remote}", "bs=1M", "status=none"])
    run("cmp", local, remote)


@once
def memory(bench):
    files = bench.scaled(200_000)
    mib = bench.scaled(512)
    copies = 4
    cluster = bench.cluster()
    create_empty_files(cluster, (f"/tree/{n // 1000}/a-source-file-{n:07}.c" for n in range(files)))
    local = write_random(bench.memory / "large", mib * MIB)
    mount = start_mount(bench, cluster, "--cache-size=64MiB")
    with Repeater(mount.memory_mib, 0.1) as samples:
        # `-size` makes find stat each file.
        found = bench.time(f"`find` of {files:,} files", run, "find", mount.path, "-type", "f", "-size", 0)
    assert found.stdout.count("\n") == files
    bench.record("peak memory meanwhile", max(samples.results), "MiB")
    with Repeater(mount.memory_mib, 0.1) as samples:
        for number in range(copies):
            run("dd", f"if={local}", f"of={mount.path}/{number}", "bs=1M")
        run("cmp", local, mount.path / "0")
    bench.record(f"peak memory while it then writes {copies * mib:,} MiB", max(samples.results), "MiB")


PARTS = [large_file, memory]
