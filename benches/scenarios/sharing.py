"""Permissions, locks and watches

Three nodes on loopback. Followers cannot raise the rate of reads here, because all nodes share the same
cores.
"""

from bench import STEADY, load


def ordinary_user(bench):
    directory = "/1/2/3/4/5"  # `dfs bench meta` adds three levels.
    cluster = bench.cluster(env=STEADY)
    ann = cluster.login("ann")
    cluster.dfs("mkdir", "-p", directory)
    cluster.dfs("chown", "ann", directory)
    phases = load(cluster, "meta", *ann, "--dir", directory, "--clients=128", bench.duration(1))
    for phase in ["create", "stat, linearizable"]:
        bench.record(
            f"{phase}, 128 clients of an ordinary user, at depth 8", phases[phase]["per_second"], "/s"
        )


def coordination(bench):
    phases = load(bench.cluster(env=STEADY), "sharing", "--clients=64", "--files=200000", bench.duration(1))
    for phase in ["stat, linearizable", "stat, follower", "stat, bounded", "lock and unlock", "create"]:
        bench.record(f"{phase}, 64 clients", phases[phase]["per_second"], "/s")
    bench.record(
        "the same with 1,000 idle and 10 reading watchers", phases["create, watched"]["per_second"], "/s"
    )
    bench.record("lag of the reading watchers at the end", phases["watchers catch up"]["seconds"], "s")
    bench.record(
        "from acknowledgement to watcher, median", phases["change to watcher"]["latency"]["p50_ms"], "ms"
    )


PARTS = [ordinary_user, coordination]
