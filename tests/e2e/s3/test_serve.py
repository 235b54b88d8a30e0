"""What both gateways share: access keys, limits, CORS, TLS, and a node that stops or is cut off."""

import json
import signal
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import CORS_ORIGIN, MIB, S3_DOMAIN, Key, error_of, random_bytes, read_response, until


def denials(node):
    file = node.data / "audit" / "access.log"
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    return [json.loads(line) for line in lines]


def test_a_key_works_at_once_on_every_node_until_it_is_removed(cluster, bucket):
    key = cluster.key()

    def statuses():
        return {cluster.raw("GET", f"/{bucket}", node=node, key=key).status for node in range(3)}

    assert statuses() == {200}
    cluster.dfs("key", "rm", "--yes", key.access_key)
    until(lambda: statuses() == {403}, "all nodes reject the key")


def test_concurrent_users_of_one_gateway_get_only_their_own_rights(cluster):
    keys = {name: cluster.key(user=name) for name in ("serve-ann", "serve-ben")}
    buckets = {name: cluster.bucket(key) for name, key in keys.items()}

    def work(number):
        name, other = list(keys)[number % 2], list(keys)[1 - number % 2]
        own, foreign = f"/{buckets[name]}/{number}", f"/{buckets[other]}/{number ^ 1}"
        assert cluster.raw("PUT", own, name.encode(), key=keys[name]).status == 200
        assert cluster.raw("GET", own, key=keys[name]).body == name.encode()
        for method in ("GET", "PUT", "DELETE"):
            assert cluster.raw(method, foreign, key=keys[name]).status == 403

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(work, range(32)))
    for name, bucket in buckets.items():
        entries = cluster.json("ls", "-l", f"/s3/{bucket}")["entries"]
        assert [entry["owner"] for entry in entries] == [name] * 16


def test_a_request_outside_a_keys_prefix_does_not_fail_concurrent_ones_inside(cluster, bucket):
    key = cluster.key("--prefix", f"/s3/{bucket}/in")

    def work(number):
        folder, statuses = [("in", [200, 200, 204]), ("out", [403] * 3)][number % 2]
        for method, status in zip(("PUT", "GET", "DELETE"), statuses):
            assert cluster.raw(method, f"/{bucket}/{folder}/{number}", key=key).status == status

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(work, range(64)))


def test_denials_and_failed_authentication_are_audited(new_cluster):
    # In the shared cluster, other tests may have used up the audit log's lines for this minute.
    cluster = new_cluster(nodes=1)
    key, bucket = cluster.key("--read-only"), cluster.bucket()
    assert cluster.raw("PUT", f"/{bucket}/a", b"x", key=key).status == 403
    expected = {"user": "admin", "key": key.access_key, "path": f"/s3/{bucket}/a"}.items()
    until(
        lambda: any(expected <= line.items() for node in cluster.nodes for line in denials(node)),
        "the denial is audited",
    )
    for send, target, status in [(cluster.raw, "/", 403), (cluster.api, "/v1/status", 401)]:
        wrong = Key(cluster.key().access_key, "wrong")
        assert send("GET", target, key=wrong).status == status
        until(
            lambda: {"key": wrong.access_key} in [it.get("args") for it in denials(cluster.nodes[0])],
            f"the wrong secret for {target} is audited",
        )


def test_only_the_configured_origin_passes_cors(cluster, bucket):
    asking = {"access-control-request-method": "PUT", "access-control-request-headers": "x-amz-date"}
    for send, target in [(cluster.raw, f"/{bucket}"), (cluster.api, "/v1/status")]:
        preflight = send("OPTIONS", target, headers=asking | {"origin": CORS_ORIGIN})
        assert preflight.status == 200
        assert preflight.headers["access-control-allow-origin"] == CORS_ORIGIN
        assert preflight.headers["access-control-allow-methods"] == "PUT"
        assert preflight.headers["access-control-allow-headers"] == "x-amz-date"
        response = send("GET", target, headers={"origin": CORS_ORIGIN})
        assert (response.status, response.headers["access-control-expose-headers"]) == (200, "*")
        for method in ("OPTIONS", "GET"):
            foreign = send(method, target, headers=asking | {"origin": "https://other.test"})
            assert foreign.headers["access-control-allow-origin"] is None


def test_the_probes_of_minio_need_no_key_and_hide_no_object(cluster, s3):
    s3.create_bucket(Bucket="minio")
    s3.put_object(Bucket="minio", Key="health/live", Body=b"object")
    for probe in ["live", "ready", "cluster", "cluster/read"]:
        for method in ["GET", "HEAD"]:
            response = cluster.raw(method, f"/minio/health/{probe}", signed=False)
            assert (response.status, response.body) == (200, b"")
    assert cluster.raw("GET", "/minio/health/live").body == b"object"
    assert cluster.raw("GET", "/minio/health/cluster?maintenance=true", signed=False).status == 501
    assert cluster.raw("PUT", "/minio/health/live", signed=False).status == 403
    in_bucket = {"host": f"minio.{S3_DOMAIN}"}
    assert cluster.raw("GET", "/minio/health/live", headers=in_bucket, signed=False).status == 403


def test_oversized_headers_get_431(cluster):
    for send in (cluster.raw, cluster.api):
        assert send("GET", "/", headers={"x-padding": "a" * 200_000}).status == 431


def test_a_rejected_upload_gets_its_response_although_the_client_keeps_sending(cluster, bucket):
    body, wrong = bytes(32 * MIB), Key(cluster.admin_key.access_key, "wrong")
    with cluster.start_raw("PUT", f"/{bucket}/a", body, key=wrong) as connection:
        connection.sendall(body)
        response = read_response(connection)
    assert (response.status, response.headers["connection"]) == (403, "close")


def handshake(cluster, address, version=ssl.TLSVersion.TLSv1_3):
    """Returns the server's certificate."""
    context = ssl.create_default_context(cafile=cluster.ca_file)
    context.minimum_version = context.maximum_version = version
    host, _, port = address.rpartition(":")
    with context.wrap_socket(socket.create_connection((host, port)), server_hostname=host) as tls:
        return tls.getpeercert(binary_form=True)


def test_both_gateways_speak_tls_1_2_and_1_3(tls_cluster):
    node = tls_cluster.nodes[0]
    for address in (node.s3_address, node.http_address):
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            assert handshake(tls_cluster, address, version)
    assert tls_cluster.api("GET", "/readyz").status == 200


@pytest.mark.slow
def test_a_new_certificate_is_used_without_a_restart_and_a_broken_one_is_not(new_cluster):
    cluster = new_cluster(nodes=1, tls=True)
    node = cluster.nodes[0]
    first = handshake(cluster, node.s3_address)
    cluster.tls_key.write_text("half written")
    until(lambda: "keeping the previous TLS certificate" in node.log(), "the node warns")
    assert handshake(cluster, node.s3_address) == first
    cluster.renew_certificate()
    until(lambda: handshake(cluster, node.s3_address) != first, "the new certificate is used")
    assert handshake(cluster, node.http_address) != first


@pytest.mark.slow
def test_a_stopping_node_finishes_an_upload_in_flight(new_cluster):
    cluster = new_cluster(nodes=1, env={"DFS_S3_DIRECTORY": "/data/buckets"})
    node, bucket, body = cluster.nodes[0], cluster.bucket(), random_bytes(MIB)

    def is_closed():
        try:
            node.connect(node.s3_address).close()
        except ConnectionError:
            return True

    with cluster.start_raw("PUT", f"/{bucket}/a", body, {"expect": "100-continue"}) as connection:
        assert connection.recv(100).startswith(b"HTTP/1.1 100")
        node.process.send_signal(signal.SIGTERM)
        until(is_closed, "the port is closed")
        pieces = (body[at : at + 4096] for at in range(0, len(body), 4096))

        def trickle():
            connection.sendall(next(pieces))
            return node.log().count("waiting for requests") >= 3

        until(trickle, "the node has waited for 15 s", interval=0.5)
        connection.sendall(b"".join(pieces))
        assert read_response(connection).status == 200
    assert node.process.wait(60) == 0
    node.stop()
    node.start()
    assert cluster.dfs("cat", f"/data/buckets/{bucket}/a").stdout == body


@pytest.mark.slow
def test_a_stalled_upload_times_out_and_leaves_nothing(cluster, s3, bucket):
    with cluster.start_raw("PUT", f"/{bucket}/a", bytes(MIB)) as connection:
        connection.sendall(bytes(MIB // 2))
        assert read_response(connection).error == (400, "RequestTimeout")
    assert error_of(s3.get_object, Bucket=bucket, Key="a") == (404, "NoSuchKey")


@pytest.mark.slow
def test_all_keys_of_a_user_share_the_users_rate_limit(new_cluster):
    cluster = new_cluster(nodes=1)
    keys = [cluster.key(user="slow") for _ in range(2)]
    bucket = cluster.bucket(keys[0])
    cluster.dfs("user", "set", "slow", "--requests", "10")
    cluster.key()  # This makes the node fetch the newest view.
    started = time.monotonic()
    for number in range(50):
        assert cluster.raw("PUT", f"/{bucket}/a", b"x", key=keys[number % 2]).status == 200
    # A lower bound holds on any machine: the first second's worth is free.
    assert time.monotonic() - started > 3.5


@pytest.mark.slow
def test_a_node_without_a_quorum_responds_503_and_still_serves_stale_reads(new_cluster):
    cluster = new_cluster()
    bucket = cluster.bucket()
    assert cluster.raw("PUT", f"/{bucket}/a", b"kept").status == 200
    stale = f"/v1/files/s3/{bucket}/a?read=stale"
    until(lambda: cluster.api("GET", stale).body == b"kept", "the first node has the file")
    for node in cluster.nodes[1:]:
        node.kill()
    for restart in (False, True):
        if restart:
            cluster.nodes[0].stop()
            cluster.nodes[0].start()
        until(lambda: cluster.api("GET", "/readyz").status == 503, "the node knows")
        for method in ("GET", "PUT"):
            response = cluster.raw(method, f"/{bucket}/a")
            assert response.status == 503 and response.headers["retry-after"]
        assert cluster.api("GET", "/healthz").status == 200
        for probe, status in [("live", 200), ("ready", 503), ("cluster", 503)]:
            assert cluster.raw("GET", f"/minio/health/{probe}", signed=False).status == status
        assert cluster.api("GET", stale).body == b"kept"
    cluster.nodes[1].start()
    until(lambda: cluster.raw("GET", f"/{bucket}/a").body == b"kept", "the gateway recovers")
