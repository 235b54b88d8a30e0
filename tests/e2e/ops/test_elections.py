"""Three nodes keep their Raft leaders under full load, for ELECTIONS_MINUTES. Needs 10 GB of disk.

Meanwhile new nodes keep replacing drained ones, which builds Raft snapshots and moves chunks.
"""

import contextlib
import os
import shutil
import time

import pytest

from e2e.harness import MIB, NO_SPLITS, Repeater, run, until, write_random

SECONDS = 60 * float(os.environ.get("ELECTIONS_MINUTES", "10"))
# A split causes leadership transfers, which change terms as elections do.
SETTINGS = NO_SPLITS | {"DFS_GRACE": "0s"}


def terms(cluster):
    return {shard["shard"]: shard["term"] for shard in cluster.json("status")["shards"]}


def replace_follower(cluster):
    """Adds a node, then drains and removes an older one that leads no group."""
    cluster.add_node(env=SETTINGS, gateways=False)
    leaders = {shard["leader"] for shard in cluster.json("status")["shards"]}
    old = next(node for node in cluster.running[:-1] if node.id not in leaders)

    def is_drained():
        return any(
            node["node"] == old.id and node["state"] == "drained" for node in cluster.json("node", "ls")
        )

    # The drain is rejected until the new node is in the ring.
    until(lambda: cluster.dfs("node", "drain", old.id, status=None).returncode == 0, "a drain", interval=0.5)
    until(is_drained, f"node {old.id} is drained", seconds=300, interval=0.5)
    cluster.dfs("node", "remove", "--yes", old.id)
    old.wait()
    shutil.rmtree(old.data)


@pytest.mark.slow
@pytest.mark.seconds(SECONDS + 900)
def test_no_group_holds_an_election_and_no_request_fails(new_cluster):
    cluster = new_cluster(env=SETTINGS, gateways=False)
    large = write_random(cluster.dir / "large", 300 * MIB)
    small = cluster.dir / "small"
    for number in range(500):
        write_random(small / f"file{number}", 3000)
    # These files stay, so that Raft snapshots have content.
    for number in range(4):
        cluster.dfs("put", "-r", small, f"/kept{number}")

    def metadata():
        cluster.dfs("bench", "meta", "--clients", 8, "--files", 2000, "--scratch", cluster.dir)

    def small_files():
        cluster.dfs("put", "-r", small, "/small")
        cluster.dfs("ls", "-l", "-R", "/small")
        cluster.dfs("rm", "-r", "/small")
        # Deletes no faster than the cluster purges: `dfs bench` ends only when no purge is pending.
        time.sleep(1)
        with contextlib.suppress(AssertionError):
            cluster.wait_until_purged()

    def large_file():
        cluster.dfs("put", "--overwrite", large, "/large")
        cluster.dfs("get", "-f", "/large", cluster.dir / "download")
        run("cmp", large, cluster.dir / "download")

    before = terms(cluster)
    deadline = time.monotonic() + SECONDS
    with Repeater(metadata), Repeater(metadata), Repeater(small_files), Repeater(large_file):
        while time.monotonic() < deadline:
            replace_follower(cluster)
            assert terms(cluster) == before
    assert terms(cluster) == before
    assert len(cluster.nodes) > 3, "no node was replaced"
    cluster.wait_until_healthy(120)
    cluster.dfs("fsck")
