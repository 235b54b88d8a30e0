"""The gateways while the certificates of their nodes are renewed and expire."""

import datetime
import os
import shutil
from pathlib import Path

import pytest

from e2e.harness import MIB, Cluster, provide, random_bytes, until

pytestmark = pytest.mark.slow

# The lifetime of a node's certificate.
NODE_DAYS = 3650


def test_a_gateway_outlives_the_certificate_that_its_node_started_with(monkeypatch):
    provide("need", "faketime", "faketime")
    prefix = Path(shutil.which("faketime")).resolve().parents[1]
    library = next(prefix.glob("lib*/**/faketime/libfaketimeMT.so.1"))
    with Cluster(os.environ["DFS"]) as cluster:
        clock = cluster.dir / "clock"

        def set_clock(days_ahead):
            clock.with_suffix(".new").write_text(f"+{days_ahead}d")
            clock.with_suffix(".new").replace(clock)
            # S3 signatures must have the nodes' date.
            now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days_ahead)
            monkeypatch.setattr("botocore.auth.get_current_datetime", lambda: now)

        cluster.env |= {
            "LD_PRELOAD": str(library),
            "FAKETIME_TIMESTAMP_FILE": str(clock),
            "FAKETIME_CACHE_DURATION": "1",
            "DONT_FAKE_MONOTONIC": "1",
        }
        set_clock(days_ahead=0)
        cluster.start()
        set_clock(days_ahead=NODE_DAYS - 10)
        for node in cluster.nodes:
            until(lambda: "node's certificate was renewed" in node.log(), "the node renews", seconds=180)

        # The first certificates have now expired. Only a new connection presents one again, and an
        # object of this size must be written to at least one of the restarted nodes.
        set_clock(days_ahead=NODE_DAYS + 10)
        for node in cluster.nodes[1:]:
            node.stop()
            node.start()
        body = random_bytes(2 * MIB)
        until(lambda: cluster.raw("PUT", "/bucket").status in (200, 409), "the bucket exists")
        until(lambda: cluster.raw("PUT", "/bucket/k", body).status == 200, "an object is written")
        assert cluster.api("GET", "/v1/files/s3/bucket/k").body == body
