"""Monitoring

Three nodes on loopback. In the monitored runs, every node is scraped once a second, and one gets the
requests of an open console. No browser runs, because it would take processor time from the nodes.
"""

import contextlib
import functools
import signal
import time

from bench import load, once, root_leader
from e2e.harness import Cluster, Repeater, background, running, until

# The node, the path, and the seconds between two requests.
POLLS = [(node, "/metrics", 1) for node in range(3)]
POLLS += [(0, "/v1/status", 1), (0, "/v1/whoami", 2), (0, "/readyz", 2), (0, "/v1/df", 30)]


def fetch(cluster, node, path):
    assert cluster.api("GET", path, node=node).status == 200, path


@once
def overhead(bench):
    turns = [("not monitored", []), ("monitored", POLLS)]
    for _ in range(bench.rounds):
        for name, polls in turns:
            with Cluster(bench.binary) as cluster, contextlib.ExitStack() as stack:
                cluster.start()
                for node, path, seconds in polls:
                    stack.enter_context(Repeater(functools.partial(fetch, cluster, node, path), seconds))
                phases = load(cluster, "meta", "--files=1000000", bench.duration(1.5))
            for phase in ["create", "stat, linearizable"]:
                bench.record(f"{phase}, {name}", phases[phase]["per_second"], "/s")
        turns.reverse()


def record_death(bench, role):
    def wait_for_log(text):
        until(lambda: any(text in node.log() for node in cluster.nodes), f"a node logs {text}")
        return time.monotonic()

    def shows_death(status):
        return any(check["code"] == "node_down" for check in status["checks"])

    cluster = bench.cluster()
    wait_for_log("log_started")
    leader = root_leader(cluster)
    victim = leader if role == "leader" else cluster.nodes[leader.index - 1]
    victim.kill()
    start = time.monotonic()
    logged = background(wait_for_log, f"node {victim.id} is silent")
    row = f"death of a {role} of the root group"
    bench.time(f"{row}, until `dfs status` shows it", cluster.wait_for_status, shows_death, "a node is down")
    bench.record(f"{row}, until it is logged", logged.result() - start, "s")


def dead_leader(bench):
    record_death(bench, "leader")


def dead_follower(bench):
    record_death(bench, "follower")


def demo(bench):
    log = bench.disk / "log"
    env = bench.enter_context(Cluster(bench.binary)).env | {"TMPDIR": str(bench.disk)}
    with running(bench.binary, "demo", log=log, env=env, stop=signal.SIGTERM):
        bench.time("`dfs demo` until ready", until, lambda: "\nready\n" in log.read_text(), "it is ready")


PARTS = [overhead, dead_leader, dead_follower, demo]
