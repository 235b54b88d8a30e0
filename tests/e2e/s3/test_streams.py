"""Many bodies at once, of any pace: memory, fairness, and requests that are shared."""

import contextlib
import http.client
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, error_of, random_bytes, read_response

UNSIGNED = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}


def start_put(cluster, target, size):
    return cluster.start_raw("PUT", target, headers=UNSIGNED | {"content-length": size})


def test_stalled_uploads_do_not_starve_another(cluster, s3, bucket):
    """Each stalled upload claims a whole chunk, and together they claim more than the budget."""
    data, sent = random_bytes(MIB, 1), 300_000
    with contextlib.ExitStack() as stack:
        for number in range(8):
            stalled = stack.enter_context(start_put(cluster, f"/{bucket}/{number}", 64 * MIB))
            stalled.sendall(data[:sent])
        slow = stack.enter_context(start_put(cluster, f"/{bucket}/slow", len(data)))
        slow.sendall(data[:sent])
        assert cluster.raw("PUT", f"/{bucket}/fast", data * 9, UNSIGNED).status == 200
        slow.sendall(data[sent:])
        assert read_response(slow).status == 200
    assert s3.get_object(Bucket=bucket, Key="slow")["Body"].read() == data
    assert error_of(s3.get_object, Bucket=bucket, Key="0") == (404, "NoSuchKey")


def test_a_read_keeps_its_version_while_the_object_is_replaced(cluster, s3, bucket):
    data = random_bytes(12 * MIB, 2)
    assert cluster.raw("PUT", f"/{bucket}/key", data, UNSIGNED).status == 200
    with cluster.start_raw("GET", f"/{bucket}/key") as connection:
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            s3.put_object(Bucket=bucket, Key="key", Body=b"new")
            s3.delete_object(Bucket=bucket, Key="key")
            assert response.read() == data


def test_a_denied_call_does_not_fail_those_that_share_its_request(cluster, bucket):
    key = cluster.key("--prefix", f"/s3/{bucket}/in")
    cluster.dfs("mkdir", f"/s3/{bucket}/in")

    def put_and_get(number):
        target, body = f"/{bucket}/{'in' if number % 4 else 'out'}/{number}", b"%d" % number
        put, get = cluster.raw("PUT", target, body, key=key), cluster.raw("GET", target, key=key)
        return put.status, get.status, get.body == body

    with ThreadPoolExecutor(16) as pool:
        results = list(pool.map(put_and_get, range(64)))
    assert results == [(200, 200, True) if n % 4 else (403, 403, False) for n in range(64)]


@pytest.mark.slow
def test_memory_is_bounded_with_many_large_uploads(new_cluster):
    """Buffering one default chunk for each upload would take 1 GiB."""
    cluster = new_cluster(nodes=1)
    bucket, node, block = cluster.bucket(), cluster.nodes[0], random_bytes(MIB, 3)
    before, peak = node.memory_mib(), 0
    with contextlib.ExitStack() as stack:
        uploads = [start_put(cluster, f"/{bucket}/{number}", 16 * MIB) for number in range(64)]
        for upload in uploads:
            stack.enter_context(upload)

        def send(upload):
            memory = 0
            for _ in range(16):
                upload.sendall(block)
                memory = max(memory, node.memory_mib())
            return read_response(upload).status, memory

        with ThreadPoolExecutor(64) as pool:
            for status, memory in pool.map(send, uploads):
                assert status == 200
                peak = max(peak, memory)
    assert peak - before < 512
