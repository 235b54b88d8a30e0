"""Concurrent S3 uploads

The first of three nodes receives all uploads at once, each as a single PUT. They have the same content,
which the nodes store once. Each has its own user, so every byte is still sent to all nodes. A node's added
memory is its peak less its memory before.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor

from bench import once
from e2e.harness import MIB, Repeater, read_response

UPLOADS = 64


@once
def uploads(bench):
    mib = bench.scaled(32)
    content = os.urandom(mib * MIB)
    cluster = bench.cluster(gateways=True)
    keys = [cluster.key(user=f"user{number}") for number in range(UPLOADS)]
    for number, key in enumerate(keys):
        assert cluster.raw("PUT", f"/bucket{number}", key=key).status == 200

    def upload(number):
        headers = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        with cluster.start_raw(
            "PUT", f"/bucket{number}/object", content, headers, key=keys[number]
        ) as socket:
            socket.settimeout(60 + 5 * mib)
            socket.sendall(content)
            response = read_response(socket)
        assert response.status == 200, response

    def memory():
        return [node.memory_mib() for node in cluster.nodes]

    before = memory()
    start = time.monotonic()
    with Repeater(memory, 0.1) as samples, ThreadPoolExecutor(UPLOADS) as pool:
        list(pool.map(upload, range(UPLOADS)))
    bench.record(f"{UPLOADS} uploads of {mib:,} MiB", UPLOADS * mib / (time.monotonic() - start), "MiB/s")
    for node, series in zip(cluster.nodes, zip(*samples.results)):
        bench.record(f"added memory of node {node.id}", max(series) - before[node.index], "MiB")
    for number in [0, UPLOADS - 1]:
        assert cluster.raw("GET", f"/bucket{number}/object", key=keys[number]).body == content


PARTS = [uploads]
