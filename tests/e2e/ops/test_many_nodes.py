"""25 nodes on one machine take a real tree, balance it and survive two kills. Needs a release build."""

import collections
import os
import shutil

import pytest

from e2e.harness import MIB, REPOSITORY, run, until, write_random

NODES = int(os.environ.get("MANY_NODES", "25"))
VOTERS = 5
SETTINGS = {"DFS_SPLIT_ENTRIES": "200", "DFS_MEMORY": "512MiB"}
WAIT_SECONDS = 900


def is_balanced(cluster):
    """Returns whether the running nodes have all replicas, in similar numbers, and each has chunks."""
    ids = {node.id for node in cluster.running}
    groups = cluster.json("shard", "ls")
    if any(len(ids.intersection(group["replicas"])) != VOTERS or not group["leader"] for group in groups):
        return False
    replicas = collections.Counter(node for group in groups for node in group["replicas"])
    counts = [replicas[node] for node in ids]
    chunks = [node["chunks"] for node in cluster.json("node", "ls") if node["node"] in ids]
    # The balancer tolerates a difference of two, and also counts the root group.
    return max(counts) - min(counts) <= 3 and min(counts) > 0 and 0 < max(chunks) < 3 * min(chunks)


def assert_same_tree(cluster, local, remote):
    copy = cluster.dir / "copy"
    cluster.dfs("get", "-q", "-r", remote, copy)
    run("diff", "-r", local, copy)
    shutil.rmtree(copy)


@pytest.mark.slow
@pytest.mark.seconds(4 * WAIT_SECONDS)
def test_many_nodes_take_a_tree_balance_it_and_survive_two_kills(new_cluster):
    cluster = new_cluster(VOTERS, env=SETTINGS, gateways=False)
    tree = cluster.dir / "tree"
    for name in ["src", "docs", "testdata"]:
        shutil.copytree(REPOSITORY / name, tree / name)
    # Most source files are stored inline. These give each node enough chunks to compare.
    for number in range(30 * NODES):
        write_random(tree / f"data/{number % 10}/{number}", 20_000)
    write_random(tree / "data/large", 40 * MIB)
    cluster.dfs("put", "-q", "-r", tree, "/tree")
    for crate in (tree / "src").glob("*/Cargo.toml"):
        # An automatic split may have come first.
        cluster.dfs("shard", "split", f"/tree/src/{crate.parent.name}", status=None)
    until(lambda: len(cluster.json("shard", "ls")) >= NODES, "the tree is split", WAIT_SECONDS, interval=2)

    while len(cluster.nodes) < NODES:
        cluster.add_node(env=SETTINGS, gateways=False)
    cluster.dfs("put", "-q", "-r", tree, "/second")
    until(lambda: is_balanced(cluster), "the nodes are balanced", WAIT_SECONDS, interval=2)
    cluster.wait_for_status(
        lambda status: status["failures_tolerated"] == 2, "two nodes may fail", WAIT_SECONDS
    )

    # The leaders of the root group and of the oldest shard that another node leads.
    leaders = dict.fromkeys(shard["leader"] for shard in cluster.json("status")["shards"] if shard["leader"])
    victims = [node for node in cluster.nodes if node.id in list(leaders)[:2]]
    assert len(victims) == 2
    for node in victims:
        node.kill()
    assert_same_tree(cluster, tree, "/tree")
    cluster.dfs("put", "-q", "-r", tree / "docs", "/tree/src/node/docs")
    until(lambda: is_balanced(cluster), "their replicas are replaced", WAIT_SECONDS, interval=2)

    for node in victims:
        node.start()
    cluster.wait_until_healthy(WAIT_SECONDS)
    assert_same_tree(cluster, tree, "/second")
    assert_same_tree(cluster, tree / "docs", "/tree/src/node/docs")
    cluster.dfs("fsck")
