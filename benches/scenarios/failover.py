"""Failover

Each figure is the slowest create of one client while one of three nodes on [the rack](#on-a-rack) fails.
One node leads all groups. A deaf node still sends, but receives nothing.
"""

import contextlib
import signal

from bench import STEADY, load, once, root_leader
from e2e.harness import background, provide, until
from network import HOSTS, Rack

# The fault comes after the first of these creates, and must come before the last.
FILES = 1500


@contextlib.contextmanager
def killed(_rack, node):
    node.kill()
    yield
    node.start()


@contextlib.contextmanager
def suspended(_rack, node):
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def deaf(rack, node):
    rules = "table ip deaf { chain input { type filter hook input priority 0; policy drop; }; }\n"
    rack.run(HOSTS[node.index], "nft -f -", input=rules)
    yield
    rack.run(HOSTS[node.index], "nft delete table ip deaf")


def pause_ms(rack, cluster, role, fault):
    leader = root_leader(cluster)
    # The last election may have separated the leaders of the two groups.
    cluster.dfs("shard", "transfer", 1, "--to", leader.id)
    client = background(load, cluster, "meta", "--timeout=20s", "--clients=1", f"--files={FILES}")
    until(lambda: cluster.dfs("find", "/", "--type=f").stdout, "the creates start", interval=0.02)
    with fault(rack, leader if role == "the leader" else cluster.nodes[leader.index - 1]):
        phases = client.result()
    cluster.wait_until_healthy()
    return max(phases[name]["latency"]["max_ms"] for name in phases if name.startswith("create"))


@once
def pauses(bench):
    provide("need", "nft", "nftables")
    rack = Rack(bench)
    cluster = rack.cluster(STEADY)
    for _ in range(bench.rounds):
        for role, faults in [("the leader", [killed, suspended, deaf]), ("a follower", [killed, suspended])]:
            for fault in faults:
                bench.record(f"{role} is {fault.__name__}", pause_ms(rack, cluster, role, fault), "ms")


PARTS = [pauses]
