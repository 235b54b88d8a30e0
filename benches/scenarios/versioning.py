"""Versioning, Object Lock and policies

Three nodes on loopback, without automatic splits. One client writes new objects of 1 KiB and reads them,
with 32 connections and requests that it has signed beforehand. A protected bucket has versioning, a default
retention and a policy of 20 statements, which all name the user and the action. Its grantee has access only
by the last of them.

The live keys of a page are spread evenly among the delete markers, in one directory. The buckets take
turns, and each ratio compares with the plain bucket in the same turn.
"""

import base64
import contextlib
import hashlib
import json
import os
import re
import selectors
import time
from concurrent.futures import ThreadPoolExecutor

from bench import create_empty_files, once, seconds_of
from e2e.harness import NO_SPLITS, wire

from .buckets import PAGE_KEYS, fetch_page

CONNECTIONS = 32
OBJECT_BYTES = 1024
# A tenth of the objects is read this often, because signing takes longer than a read.
READS = 20
DELETE_KEYS = 1000
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)")


def signed(node, key, method, target, body=b""):
    headers = wire.with_defaults({}, node.s3_address, method, body)
    return wire.request_head(method, target, wire.sign(key, method, target, headers, body)) + body


def replay(node, requests):
    """Sends the requests, and returns their rate and the client's share of one core."""
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        connections = [stack.enter_context(node.connect(node.s3_address)) for _ in range(CONNECTIONS)]
        unsent = iter(requests)
        start, used = time.monotonic(), time.process_time()
        for connection, request in zip(connections, unsent):
            connection.setblocking(True)  # A timeout would double the system calls.
            connection.sendall(request)
            selector.register(connection, selectors.EVENT_READ, bytearray())
        while selector.get_map():
            ready = selector.select(60)
            assert ready, "no response within a minute"
            for (connection, _, _, received), _ in ready:
                data = connection.recv(65536)
                assert data, "the node has closed a connection"
                received.extend(data)
                head, is_complete, body = received.partition(b"\r\n\r\n")
                if not is_complete or len(body) < int(CONTENT_LENGTH.search(head)[1]):
                    continue
                assert head.startswith(b"HTTP/1.1 200"), received
                received.clear()
                if request := next(unsent, None):
                    connection.sendall(request)
                else:
                    selector.unregister(connection)
        seconds = time.monotonic() - start
        return len(requests) / seconds, (time.process_time() - used) / seconds


def protected_bucket(cluster, owner):
    bucket = cluster.bucket(owner)

    def statement(effect, keys, **condition):
        return {
            "Effect": effect,
            "Principal": {"AWS": ["owner", "grantee"]},
            "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": f"arn:aws:s3:::{bucket}/{keys}",
            "Condition": condition,
        }

    statements = [
        *(statement("Allow", f"team-{n}/${{aws:username}}/*") for n in range(10)),
        *(statement("Deny", f"*.type{n}") for n in range(3)),
        *(statement("Deny", "*", IpAddress={"aws:SourceIp": f"10.{n}.0.0/16"}) for n in range(3)),
        *(statement("Deny", "*", StringLike={"aws:username": f"intern{n}-*"}) for n in range(3)),
        statement("Allow", "data/*"),
    ]
    cluster.s3().put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statements}))
    lock = "--object-lock --retain-for 24h --retention-mode compliance --yes"
    cluster.dfs("policy", "set", f"/s3/{bucket}", *lock.split())
    return bucket


def rotated(names, turn):
    names = list(names)
    return names[turn % len(names) :] + names[: turn % len(names)]


def record_turn(bench, work, unit, values):
    for name, value in values.items():
        bench.record(f"{work}: {name}", value, unit)
        if name != "plain":
            bench.record(f"{work}: {name}, ratio", value / values["plain"])


@once
def small_objects(bench):
    cluster = bench.cluster(env=NO_SPLITS, gateways=True)
    node = cluster.nodes[0]
    owner, grantee = cluster.key(user="owner"), cluster.key(user="grantee")
    cases = {
        "plain": (owner, cluster.bucket(owner)),
        "protected, as its owner": (owner, protected_bucket(cluster, owner)),
        "protected, as a grantee": (grantee, protected_bucket(cluster, owner)),
    }
    # The first turn is a warm-up.
    for turn in range(1 + 6 * bench.rounds):
        puts, gets = {}, {}
        for name, (key, bucket) in cases.items():
            targets = [f"/{bucket}/data/{turn}/object-{n:05}" for n in range(bench.scaled(2000, least=50))]
            puts[name] = [signed(node, key, "PUT", it, os.urandom(OBJECT_BYTES)) for it in targets]
            gets[name] = [signed(node, key, "GET", it) for it in targets[::10]] * READS
        for method, requests in [("PUT", puts), ("GET", gets)]:
            results = {name: replay(node, requests[name]) for name in rotated(cases, turn)}
            if turn:
                record_turn(bench, method, "/s", {name: results[name][0] for name in cases})
                bench.record(f"{method}: the client's share of one core", 100 * results["plain"][1], "%")
    for name, (_, bucket) in cases.items():
        head = cluster.s3().head_object(Bucket=bucket, Key="data/0/object-00000")
        assert ("ObjectLockMode" in head) == (name != "plain")


def add_markers(cluster, bucket, keys):
    body = f"<Delete>{''.join(f'<Object><Key>{key}</Key></Object>' for key in keys)}</Delete>".encode()
    digest = base64.b64encode(hashlib.md5(body).digest()).decode()
    response = cluster.raw("POST", f"/{bucket}?delete", body, {"content-md5": digest})
    assert response.body.count(b"<DeleteMarker>true<") == len(keys), response.body[:500]


@once
def page_among_markers(bench):
    cluster = bench.cluster(env=NO_SPLITS, gateways=True)
    plain, versioned = cluster.bucket(), cluster.bucket()
    cluster.dfs("policy", "set", f"/s3/{versioned}", "--versioning", "enabled")
    live = [f"object-{n:04}" for n in range(PAGE_KEYS)]
    for bucket in [plain, versioned]:
        create_empty_files(cluster, (f"/s3/{bucket}/{key}" for key in live))
    deleted = [f"{key}-{n:04}" for key in live for n in range(bench.scaled(1000))]
    batches = [deleted[start : start + DELETE_KEYS] for start in range(0, len(deleted), DELETE_KEYS)]
    start = time.monotonic()
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda keys: add_markers(cluster, versioned, keys), batches))
    bench.record("delete markers added by DeleteObjects", len(deleted) / (time.monotonic() - start), "/s")
    cluster.wait_until_healthy(120)
    cases = {"plain": plain, f"among {len(deleted):,} markers": versioned}
    for turn in range(20 * bench.rounds):
        times = {name: seconds_of(fetch_page, cluster, cases[name], "") for name in rotated(cases, turn)}
        record_turn(bench, f"a page of {PAGE_KEYS:,} keys", "ms", {it: 1000 * times[it] for it in cases})


PARTS = [small_objects, page_among_markers]
