"""Snapshots, backups and mirrors

Three nodes on loopback, and one more node as the mirror's target. Each time is that of a whole process,
and each ratio compares runs of one round. The large tree is one shard, and each of its files has a few
bytes of its own. Both backup programs encrypt, write to a local directory, and restore into an empty
cluster; restic reads and writes through a dfs mount.
"""

import contextlib
import os
import random
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import STEADY, batches, once, seconds_of, write_tree
from e2e.harness import Cluster, Mount, Repeater, memory_mib, provide, run

FILES_PER_DIRECTORY = 100
CHANGES = 100


def seconds(cluster, *args):
    """Returns the duration of a command, without a time limit and without the cost of reading its output."""
    return seconds_of(
        subprocess.check_call, cluster.command(*args), env=cluster.env, stdout=subprocess.DEVNULL
    )


def compare(bench, row, value, against, base):
    bench.record(row, value, "s")
    bench.record(f"{row}, against {against}", value / base, "×")


def new_shard(cluster, path):
    cluster.dfs("mkdir", path)
    cluster.dfs("shard", "split", path)


def file_path(top, number):
    directory = number // FILES_PER_DIRECTORY
    return f"{top}/d{directory // 100}/e{directory}/f{number}"


def build_tree(cluster, top, files):
    """Creates a shard with this many files. Concurrent batches keep the leader busy."""

    def send(batch):
        cluster.dfs("-q", "batch", "-", input=batch)

    new_shard(cluster, top)
    directories = (os.path.dirname(file_path(top, n)) for n in range(0, files, FILES_PER_DIRECTORY))
    for batch in batches({"op": "mkdir", "path": path, "parents": True} for path in directories):
        send(batch)
    puts = ({"op": "put", "path": file_path(top, n), "data": f"{n:016}"} for n in range(files))
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(send, batches(puts)))


def peak_memory_mib(cluster, *args):
    def sample():
        with contextlib.suppress(OSError, IndexError):  # The process has ended.
            return memory_mib(process.pid)
        return 0

    with subprocess.Popen(cluster.command(*args), env=cluster.env, stdout=subprocess.DEVNULL) as process:
        with Repeater(sample, 0.02) as samples:
            assert process.wait() == 0
    return max(samples.results)


@once
def large_tree(bench):
    files = bench.scaled(1_000_000, least=1000)
    cluster = bench.cluster(env=STEADY)
    build_tree(cluster, "/small", 1000)
    bench.time(f"create {files:,} files in batches", build_tree, cluster, "/large", files)
    for number in range(10 * bench.rounds):
        tops = sorted(["/small", "/large"], reverse=number % 2 == 1)
        times = {top: seconds(cluster, "snapshot", "create", top, f"s{number}") for top in tops}
        compare(bench, "snapshot of them", times["/large"], "1,000 files", times["/small"])
    cluster.dfs("snapshot", "rm", "--all", "/large")
    incremental_copies(bench, cluster, files)


def incremental_copies(bench, cluster, files):
    target = bench.cluster(nodes=1, env=STEADY)
    backup = ["backup", "create", "/large", bench.disk / "repository"]
    mirror = ["mirror", "--to", next(target.dir.glob("*/admin.dfs")), "/large", "/copy"]
    memory = bench.time("their first backup", peak_memory_mib, cluster, *backup)
    bench.record("its peak memory", memory, "MiB")
    bench.record("their first mirror", seconds(cluster, *mirror), "s")
    cluster.dfs("snapshot", "create", "/large", "r0")
    for number in range(bench.rounds):
        for changed in random.Random(number).sample(range(files), CHANGES):
            cluster.dfs("put", "--overwrite", "-", file_path("/large", changed), input=os.urandom(16))
        cluster.dfs("snapshot", "create", "/large", f"r{number + 1}")
        diff = ["snapshot", "diff", "/large", f"r{number}", f"r{number + 1}"]
        listing = seconds(cluster, "ls", "-R", "/large")
        bench.record("`ls -R` of them", listing, "s")
        for name, command in [("diff", diff), ("backup", backup), ("mirror", mirror)]:
            compare(bench, f"{name} after {CHANGES} changes", seconds(cluster, *command), "`ls -R`", listing)
        assert sum(change["kind"] == "file" for change in cluster.json(*diff)["changes"]) == CHANGES
        path = file_path("", changed)
        saved = cluster.dfs("backup", "restore", "--path", path, backup[-1], "latest", "-").stdout
        assert saved == cluster.dfs("cat", f"/large{path}").stdout == target.dfs("cat", f"/copy{path}").stdout


@once
def below_snapshots(bench):
    """Each write is the first to its name since a snapshot of its directory, so each saves history."""
    # With fewer files, the result depends on which run a flush of the memtable falls into.
    files = bench.scaled(100_000)
    cluster = bench.cluster(env=STEADY)
    trees = {
        step: write_tree(bench.memory / step, [1000] * files, FILES_PER_DIRECTORY, 10_000)
        for step in ["creates", "overwrites"]
    }
    skeleton = shutil.copytree(
        trees["creates"], bench.memory / "skeleton", ignore=shutil.ignore_patterns("f*")
    )
    for number in range(bench.rounds):
        plain = f"/plain{number}"
        covered = f"/covered{number}"
        tops = sorted([plain, covered], reverse=number % 2 == 1)
        for top in tops:
            new_shard(cluster, top)
            cluster.dfs("put", "-r", skeleton, top)
        for snapshot in range(99):
            cluster.dfs("snapshot", "create", covered, f"s{snapshot}")
        for step, tree in trees.items():
            cluster.dfs("snapshot", "create", covered, f"before-{step}")
            flags = ["--overwrite"] if step == "overwrites" else []
            times = {top: seconds(cluster, "put", "-rq", *flags, tree, top) for top in tops}
            bench.record(f"{step} below 100 snapshots", files / times[covered], "/s")
            bench.record(f"rate of those {step}, against no snapshot", times[plain] / times[covered], "×")
        snapshot = f"{covered}/.snap/before-overwrites"
        for source in sorted([covered, snapshot], reverse=number % 2 == 1):
            times[source] = seconds(cluster, "get", "-rq", source, bench.memory / "download")
            shutil.rmtree(bench.memory / "download")
        row = f"`get -r` of a snapshot of {files:,} overwritten files"
        compare(bench, row, times[snapshot], "the live tree", times[covered])


@contextlib.contextmanager
def mounted(cluster):
    with contextlib.closing(Mount(cluster)) as mount:
        mount.start()
        yield mount.path


@contextlib.contextmanager
def restore_target(bench, expected):
    """Yields a new cluster, which has none of the chunks, and checks what was restored into it."""
    with Cluster(bench.binary) as cluster:
        cluster.start(3, env=STEADY, gateways=False)
        yield cluster
        assert cluster.dfs("ls", "-R", "/share").stdout == expected


def real_tree(bench):
    """Returns /usr/share, or at a smaller scale a copy of that share of its files."""
    top = Path("/usr/share")
    if bench.scale >= 1:
        return top
    files = sorted(str(path.relative_to(top)) for path in top.rglob("*") if path.is_file())
    start = (len(files) - bench.scaled(len(files))) // 2
    sample = bench.disk / "sample"
    sample.mkdir()
    names = "\0".join(files[start : start + bench.scaled(len(files))])
    run("xargs", "-0", "cp", "-a", "--parents", "-t", sample, cwd=top, input=names)
    return sample


@once
def against_restic(bench):
    provide("need_conda", "restic=0.18.1")
    provide("need", "fusermount3", "fuse3")
    cluster = bench.cluster(env=STEADY)
    new_shard(cluster, "/share")
    cluster.dfs("put", "-raq", real_tree(bench), "/share")
    expected = cluster.dfs("ls", "-R", "/share").stdout
    key = bench.disk / "key"
    repository = bench.disk / "repository"
    cluster.dfs("backup", "keygen", key)

    def with_dfs():
        times = {
            "first backup": seconds(cluster, "backup", "create", "--key-file", key, "/share", repository)
        }
        with restore_target(bench, expected) as target:
            restore = ["backup", "restore", "-aq", "--key-file", key, repository, "latest", "dfs:/share"]
            return times | {"restore": seconds(target, *restore)}

    def with_restic():
        restic = ["restic", "-q", "-r", repository, "-p", key, "--cache-dir", bench.disk / "cache"]
        run(*restic, "init")
        with mounted(cluster) as path:
            times = {"first backup": seconds_of(run, *restic, "backup", "share", cwd=path)}
        with restore_target(bench, expected) as target, mounted(target) as path:
            return times | {"restore": seconds_of(run, *restic, "restore", "latest", "--target", path)}

    tree = "`/usr/share`" if bench.scale >= 1 else f"{bench.scale:.0%} of `/usr/share`"
    # One round only: restic's restore through the mount takes about ten minutes.
    own = with_dfs()
    shutil.rmtree(repository)
    for step, other in with_restic().items():
        compare(bench, f"{step} of {tree}", own[step], "restic 0.18.1", other)


PARTS = [large_tree, below_snapshots, against_restic]
