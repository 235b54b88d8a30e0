"""The memory of the gateways: its shares, and the quota of each user."""

import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, random_bytes, read_response, until

PADDING = b" " * 200_000  # Makes a body need a share.
DELETE = b"<Delete><Object><Key>k</Key></Object></Delete>"


@pytest.mark.slow
def test_a_user_who_stalls_delays_only_its_own_large_bodies(cluster, bucket, directory):
    key = cluster.key(user="staller")
    own = cluster.bucket(key)
    batch = json.dumps({"operations": [{"op": "mkdir", "path": f"{directory}/d"}]}).encode() + PADDING

    def start_delete(signed):
        headers = {"content-length": 4 * MIB, "expect": "100-continue"}
        return cluster.start_raw("POST", f"/{own}?delete", headers=headers, key=key, signed=signed)

    def put_chunk():
        headers = {
            "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            "x-amz-decoded-content-length": len(PADDING),
        }
        body = b"%x;chunk-signature=%b\r\n%b" % (len(PADDING), b"0" * 64, PADDING)
        return cluster.raw("PUT", f"/{own}/k", body, headers, key=key)

    def delete(bucket, padding, **options):
        return cluster.raw("POST", f"/{bucket}?delete", DELETE + padding, **options)

    with contextlib.ExitStack() as stalled, ThreadPoolExecutor() as pool:
        assert read_response(stalled.enter_context(start_delete(signed=False))).status == 403
        for _ in range(8):
            # The gateway asks for a body once it has the memory.
            assert stalled.enter_context(start_delete(signed=True)).recv(12) == b"HTTP/1.1 100"
        xml = pool.submit(delete, own, PADDING, key=key)
        chunk = pool.submit(put_chunk)
        in_json = pool.submit(cluster.api, "POST", "/v1/batch", batch, key=key)
        assert delete(own, b"", key=key).status == 200
        assert delete(bucket, PADDING).status == 200
        assert cluster.api("POST", "/v1/batch", batch).status == 200
        assert xml.result().error == chunk.result().error == (503, "SlowDown")
        assert in_json.result().status == 503
    assert delete(own, PADDING, key=key).status == 200


def test_the_smallest_node_serves_many_transfers_within_its_shares(new_cluster):
    cluster = new_cluster(nodes=1, env={"DFS_MEMORY": "256MiB"})
    bucket = cluster.bucket()
    content = random_bytes(17 * MIB)
    limits = {"read": 16 * MIB, "upload": 32 * MIB, "request": 32 * MIB}

    def gauges(name):
        text = cluster.api("GET", "/metrics").body.decode()
        found = re.findall(rf'dfs_transfer_memory_{name}{{share="(\w+)"}} (\d+)', text)
        return {share: int(value) for share, value in found}

    def round_trip(number):
        assert cluster.raw("PUT", f"/{bucket}/{number}", content).status == 200
        return cluster.raw("GET", f"/{bucket}/{number}").body == content

    def all_done(transfers):
        assert all(used <= limits[share] for share, used in gauges("used_bytes").items())
        return all(transfer.done() for transfer in transfers)

    assert gauges("limit_bytes") == limits
    headers = {"content-length": len(content)}
    with (
        cluster.start_raw("PUT", f"/{bucket}/stalled", headers=headers) as stalled,
        cluster.start_raw("PUT", f"/{bucket}/also-stalled", headers=headers) as also_stalled,
        ThreadPoolExecutor() as pool,
    ):
        stalled.sendall(content[:MIB])
        also_stalled.sendall(content[:MIB])
        until(lambda: gauges("used_bytes")["upload"] == limits["upload"], "the stalled ones have the share")
        transfers = [pool.submit(round_trip, number) for number in range(4)]
        until(lambda: all_done(transfers), "the other transfers end")
        assert all(transfer.result() for transfer in transfers)
    until(lambda: not any(gauges("used_bytes").values()), "all memory is released")
