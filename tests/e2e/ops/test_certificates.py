"""The gateways during the rare events of a cluster's life: an upgrade and a certificate renewal."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest

from harness import MIB, Cluster, keys_of, random_bytes, until

pytestmark = pytest.mark.slow

# The lifetime of a node's certificate.
NODE_DAYS = 3650


@pytest.mark.skipif("OLD_DFS" not in os.environ, reason="OLD_DFS must name a binary of dfs 0.16")
def test_s3_changes_nothing_until_all_nodes_are_upgraded():
    with contextlib.closing(Cluster(os.environ["OLD_DFS"])) as cluster:
        cluster.start(gateways=False)
        cluster.dfs("mkdir", "-p", "/s3/old")
        cluster.dfs("put", "-", "/s3/old/f", input=b"old")
        cluster.binary = os.environ["DFS"]

        def upgrade(node):
            node.stop()
            node.gateways = True
            node.start()
            cluster.wait_until_healthy()

        for node in cluster.nodes[:2]:
            upgrade(node)
            for method, target in [("PUT", "/new"), ("PUT", "/old/d/g"), ("DELETE", "/old/f")]:
                response = cluster.raw(method, target, node=node.index)
                assert response.status == 503 and b"upgrade all nodes" in response.body
            assert cluster.api("GET", "/readyz", node=node.index).status == 503
        upgrade(cluster.nodes[2])

        def is_accepted():
            response = cluster.raw("PUT", "/old/g", b"new")
            # The shard switches to state machine version 3 a moment after the last node's upgrade.
            assert response.status in (200, 503)
            return response.status == 200

        until(is_accepted, "S3 accepts a write")
        assert cluster.dfs("ls", "/s3").stdout == b"old/\n"
        assert keys_of(cluster.s3(), "old") == ["f", "g"]
        assert cluster.raw("GET", "/old/f").body == b"old"
        cluster.dfs("fsck")


@pytest.mark.skipif(not shutil.which("faketime"), reason="needs libfaketime")
def test_a_gateway_outlives_the_certificate_that_its_node_started_with():
    prefix = Path(shutil.which("faketime")).resolve().parents[1]
    library = next(prefix.glob("lib*/**/faketime/libfaketimeMT.so.1"))
    with contextlib.closing(Cluster(os.environ["DFS"])) as cluster:
        clock = cluster.dir / "clock"

        def set_clock(days_ago):
            clock.with_suffix(".new").write_text(f"-{days_ago}d")
            clock.with_suffix(".new").replace(clock)

        cluster.env |= {
            "LD_PRELOAD": str(library),
            "FAKETIME_TIMESTAMP_FILE": str(clock),
            "FAKETIME_CACHE_DURATION": "1",
            "DONT_FAKE_MONOTONIC": "1",
        }
        set_clock(days_ago=NODE_DAYS + 10)
        cluster.start()
        set_clock(days_ago=20)
        for node in cluster.nodes:
            until(lambda: "certificate was renewed" in node.log(), "the node renews", seconds=180)

        # The first certificates have now expired. Only a new connection presents one again, and an
        # object of this size must be written to at least one of the restarted nodes.
        set_clock(days_ago=0)
        for node in cluster.nodes[1:]:
            node.stop()
            node.start()
        body = random_bytes(2 * MIB)
        until(lambda: cluster.raw("PUT", "/bucket").status in (200, 409), "the bucket exists")
        until(lambda: cluster.raw("PUT", "/bucket/k", body).status == 200, "an object is written")
        assert cluster.api("GET", "/v1/files/s3/bucket/k").body == body
