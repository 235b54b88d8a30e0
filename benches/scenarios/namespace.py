"""Find and quotas

One node on loopback, with one shard of empty files in directories of 100. The matches are spread evenly
over the tree. Each time is that of a whole process. A `--baseline` before 0.27 lists every directory.
Creates of 1 KiB by 128 clients are measured on three nodes, in turns with and without quotas.
"""

import time
from concurrent.futures import ThreadPoolExecutor

from bench import STEADY, batches, load, once, seconds_of

FILES_PER_DIRECTORY = 100
MATCHES = 100
# The pause before the new files are written. A search must start within this time.
GAP_SECONDS = 1


def apply(cluster, operations):
    """Concurrent batches keep the node busy."""
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda batch: cluster.dfs("-q", "batch", "-", input=batch), batches(operations)))


@once
def find(bench):
    count = bench.scaled(10_000, least=MATCHES)
    directories = [f"/t/d{n // 100}/e{n}" for n in range(count)]
    cluster = bench.cluster(nodes=1, env=STEADY)
    apply(cluster, ({"op": "mkdir", "path": path, "parents": True} for path in directories))
    files = (f"{path}/file-{n}.dat" for path in directories for n in range(FILES_PER_DIRECTORY))
    apply(cluster, ({"op": "put", "path": path, "data": ""} for path in files))
    filled = time.time()
    time.sleep(GAP_SECONDS)
    chosen = directories[:: count // MATCHES][:MATCHES]
    apply(cluster, ({"op": "put", "path": f"{path}/new.log", "data": ""} for path in chosen))

    def search(*flags):
        assert len(cluster.dfs("find", "/t", *flags).stdout.splitlines()) == MATCHES

    for _ in range(3 * bench.rounds):
        row = f"`find --name '*.log'` over {count * FILES_PER_DIRECTORY:,} files"
        bench.record(row, 1000 * seconds_of(search, "--name=*.log"), "ms")
        row = f"`find --newer` with {MATCHES} matches in {count:,} directories"
        newer = f"--newer={int(1000 * (time.time() - filled))}ms"
        bench.record(row, 1000 * seconds_of(search, newer, "--type=f"), "ms")
        bench.record("`stat`, the cost of any command", 1000 * seconds_of(cluster.dfs, "stat", "/t"), "ms")


def quotas(bench):
    for row, subjects in [
        ("without quotas", []),
        ("below a directory's and a user's quota", ["/q", "--user=admin"]),
    ]:
        cluster = bench.cluster(env=STEADY)
        if cluster.dfs("quota", "--help", status=None).returncode != 0 and subjects:
            return
        cluster.dfs("mkdir", "/q")
        for subject in subjects:
            cluster.dfs("quota", "set", subject, "--bytes=1TiB", "--entries=1000000000")
        phases = load(cluster, "meta", "--dir=/q", bench.duration(2))
        bench.record(f"creates {row}", phases["create"]["per_second"], "/s")
        for node in cluster.nodes:
            node.kill()


PARTS = [find, quotas]
