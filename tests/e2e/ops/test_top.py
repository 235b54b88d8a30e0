"""`dfs top`, the history of the load, and the names of nodes."""

import json
import os
import pty
import signal
import subprocess

import pytest

from e2e.harness import MIB, Repeater, background, until

SHORT = ("top", "--interval", "300ms", "--limit", 100)


def rows(top):
    return {it["user"]: it for it in top["users"]} | {it["path"]: it for it in top["directories"]}


def test_top_names_the_user_of_a_key_and_is_only_for_administrators(cluster, directory):
    key = cluster.key(user="busy")
    with Repeater(lambda: cluster.api("GET", f"/v1/entries{directory}/a/b", key=key, node=1)):
        until(lambda: {"busy", f"{directory}/a"} <= rows(cluster.json(*SHORT)).keys(), "both are listed")
        until(lambda: f"{directory}\n".encode() in cluster.dfs(*SHORT, "--depth", 1).stdout, "its tree is")
    cluster.dfs(*cluster.login("busy"), "top", status=5)
    cluster.dfs("top", "--interval", "1h", status=2)
    for denied in (key, cluster.key("--prefix", directory)):
        assert cluster.api("GET", "/v1/status/history", key=denied).status == 403


@pytest.mark.slow
def test_each_request_and_byte_counts_once(new_cluster):
    cluster = new_cluster()
    cluster.dfs("mkdir", "-p", "--mode", 777, "/first", "/last", "/cli", "/s3/box", "/dirs")
    cluster.dfs("shard", "split", "/dirs")
    ann, s3 = cluster.login("ann"), cluster.s3(2, cluster.key(user="bob"))

    def sample_around_the_work():
        top = background(lambda: cluster.json("top", "--interval", "10s", "--limit", 100))
        name = os.urandom(4).hex()
        cluster.json(*SHORT)
        cluster.dfs("ls", "/first")
        cluster.dfs(*ann, "put", "-", f"/cli/{name}", input=os.urandom(20 * MIB))
        cluster.dfs(*ann, "cat", f"/cli/{name}")
        s3.put_object(Bucket="box", Key=name, Body=bytes(range(100)))
        s3.get_object(Bucket="box", Key=name)["Body"].read()
        for node in cluster.nodes:
            cluster.dfs(
                "--cluster", node.listen, "mkdir", *(f"/dirs/{name}{node.id}{it}" for it in range(10))
            )
        cluster.dfs("ls", "/last")
        found = rows(top.result())
        return {"/first", "/last"} <= found.keys() and found

    found = until(sample_around_the_work, "one sample covers all the work", 180)
    assert found["/dirs"]["requests_per_second"] == 3
    for user, path, rate in [("ann", "/cli", 2 * MIB), ("bob", "/s3/box", 10)]:
        assert found[user]["written_bytes_per_second"] == rate
        assert found[user]["read_bytes_per_second"] == rate
        assert found[path]["written_bytes_per_second"] == rate


@pytest.mark.slow
def test_top_refreshes_on_a_terminal_and_escapes_names(cluster):
    screen, terminal = pty.openpty()
    output = b""
    with Repeater(lambda: cluster.api("GET", "/v1/entries/evil%1B%5D0/f")):
        top = subprocess.Popen(cluster.command(*SHORT), stdout=terminal, env=cluster.env)
        os.close(terminal)
        while output.count(b"/evil") < 2:
            output += os.read(screen, 1 << 16)
        top.send_signal(signal.SIGINT)
        assert top.wait(60) in (130, -signal.SIGINT)
    os.close(screen)
    assert output.count(b"\x1b[H") >= 2
    assert b"\x1b]" not in output


@pytest.mark.slow
def test_a_dead_root_leader_has_one_name_everywhere_and_the_history_outlives_it(new_cluster):
    cluster = new_cluster(1, args=["--name", "store-1"])
    for name in ("store-2", "store-3"):
        cluster.add_node(args=["--name", name])
    cluster.wait_until_healthy()

    def history(node):
        return cluster.api("GET", "/v1/status/history", node=node.index).json()["points"]

    def has_writes(node):
        return any(it["traffic"]["written_bytes_per_second"] for it in history(node))

    cluster.dfs("put", "-", "/f", input=b"x" * 999)
    until(lambda: all(map(has_writes, cluster.nodes)), "each node has recorded the write")
    leader = until(lambda: cluster.json("status")["shards"][0]["leader"], "the root group has a leader")
    next(it for it in cluster.nodes if it.id == leader).kill()
    label = f"node {leader} (store-{leader})"

    until(lambda: f"{label} is ".encode() in cluster.dfs("events").stdout, "an event names it")
    status = cluster.json("status")
    [down] = [it for it in status["checks"] if it["code"] == "node_down"]
    assert down["subject"] == f"node {leader}"
    assert down["message"].startswith(label)
    assert status["nodes"][leader - 1]["label"] == label
    top = cluster.dfs("--json", *SHORT, status=10)
    assert json.loads(top.stdout)["missing_nodes"] == [leader]
    assert label.encode() in top.stderr
    for operand in (label, f"node {leader}", f"store-{leader}", leader):
        assert label.encode() in cluster.dfs("node", "weight", operand, 50, "--yes").stdout
    cluster.dfs("node", "weight", f"node {leader} (other)", 50, "--yes", status=3)

    assert all(map(has_writes, cluster.running))
    before = {node: len(history(node)) for node in cluster.running}
    until(lambda: all(len(history(it)) > count for it, count in before.items()), "the history goes on")
