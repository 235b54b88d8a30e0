"""Sessions and bucket events

Three dfs nodes, or one MinIO with one drive and a queue directory, on loopback. 16 connections send requests
for objects of 1 KiB, which are signed beforehand. The session's policy has two statements. For the last row,
the webhook refuses all events until 5,000 wait.
"""

import asyncio
import json
import socket
import threading
import time

from e2e.harness import Key, stores, until, wire
from e2e.harness.sessions import assume_role

CONNECTIONS = 16
BODY = bytes(1024)
RULES = """<NotificationConfiguration><QueueConfiguration><Queue>arn:minio:sqs::{}:webhook</Queue>
<Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>"""


async def read_message(reader):
    """Returns the head and the body of a request or a response."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = head.lower().partition(b"content-length:")[2].split(b"\r", 1)[0]
    return head, await reader.readexactly(int(length or 0))


class Receiver:
    """Notes when each key has first arrived. It is much cheaper than that of the tests."""

    def __init__(self, bench):
        self.is_open, self.times = True, {}
        listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        ended = threading.Event()
        thread = threading.Thread(target=asyncio.run, args=[self._listen(listener, ended)], daemon=True)
        thread.start()
        bench.callback(thread.join)
        bench.callback(ended.set)

    async def _listen(self, listener, ended):
        server = await asyncio.start_server(self._serve, sock=listener)
        await asyncio.to_thread(ended.wait)
        server.close()

    async def _serve(self, reader, writer):
        try:
            while True:
                _, body = await read_message(reader)
                if self.is_open and body:
                    self.times.setdefault(json.loads(body)["Key"], time.monotonic())
                writer.write(b"HTTP/1.1 %d -\r\ncontent-length: 0\r\n\r\n" % (200 if self.is_open else 503))
        except (asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError):
            writer.close()


def send(address, key, method, targets, body=b"", token=None):
    """Returns the requests of each second."""
    headers = wire.with_defaults({"x-amz-security-token": token}, address, method, body)
    signed = {it: wire.sign(key, method, it, headers, body) for it in set(targets)}
    requests = iter([wire.request_head(method, it, signed[it]) + body for it in targets])

    async def connection():
        reader, writer = await asyncio.open_connection(*address.split(":"))
        for request in requests:
            writer.write(request)
            head, content = await read_message(reader)
            assert head.split()[1] == b"200", content
        writer.close()

    async def all_connections():
        await asyncio.gather(*(connection() for _ in range(CONNECTIONS)))

    start = time.monotonic()
    asyncio.run(all_connections())
    return len(targets) / (time.monotonic() - start)


def sessions(bench):
    cluster = bench.cluster(gateways=True)
    address, key, bucket = cluster.nodes[0].s3_address, cluster.admin_key, cluster.bucket()
    targets = [f"/{bucket}/job/{number}" for number in range(100)]
    send(address, key, "PUT", targets, BODY)
    policy = [
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/job/*"},
        {"Effect": "Deny", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/job/secret/*"},
    ]
    credentials = {"a permanent key": (key, None)}
    for name, statements in {"a session": [], "a session and its policy": policy}.items():
        session = assume_role(cluster, key, *statements)
        credentials[name] = Key(session["AccessKeyId"], session["SecretAccessKey"]), session["SessionToken"]
    for _ in range(3):
        for name, (signer, token) in credentials.items():
            rate = send(address, signer, "GET", targets * bench.scaled(150), token=token)
            bench.record(f"GET with {name}", rate, "/s", "dfs")


def writers(bench):
    cluster = bench.cluster(gateways=True)
    address, key, count = cluster.nodes[0].s3_address, cluster.admin_key, bench.scaled(5000)
    receivers = {"living": Receiver(bench), "dead": Receiver(bench)}
    receivers["dead"].is_open = False
    for name, receiver in receivers.items():
        cluster.dfs("webhook", "set", name, receiver.url)
    for name in ["no", *receivers] * 3:
        bucket = cluster.bucket()
        if name in receivers:
            send(address, key, "PUT", [f"/{bucket}?notification"], RULES.format(name).encode())
        rate = send(address, key, "PUT", [f"/{bucket}/{number}" for number in range(count)], BODY)
        bench.record(f"PUT with {name if name == 'no' else f'a {name}'} webhook", rate, "/s", "dfs")
        if name == "living":
            last = f"{bucket}/{count - 1}"
            until(lambda last=last: last in receivers["living"].times, "the events have arrived", 120)


def drain(bench, receiver, address, key, column):
    count = bench.scaled(5000, least=2)
    send(address, key, "PUT", ["/bench?notification"], RULES.format("hook").encode())
    receiver.is_open = False
    send(address, key, "PUT", [f"/bench/{number}" for number in range(count)], BODY)
    receiver.is_open = True
    until(lambda: len(receiver.times) == count, "the events have arrived", 300)
    times = receiver.times.values()
    bench.record("events delivered", count / (max(times) - min(times)), "/s", column)


def backlog(bench):
    cluster, receiver = bench.cluster(gateways=True), Receiver(bench)
    cluster.dfs("bucket", "create", "bench")
    cluster.dfs("webhook", "set", "hook", receiver.url)
    drain(bench, receiver, cluster.nodes[0].s3_address, cluster.admin_key, "dfs")


def backlog_of_minio(bench):
    receiver = Receiver(bench)
    target = {"ENABLE": "on", "ENDPOINT": receiver.url, "QUEUE_DIR": str(bench.disk / "queue")}
    settings = {f"MINIO_NOTIFY_WEBHOOK_{name}_hook": value for name, value in target.items()}
    env = bench.enter_context(stores.minio(bench.disk, "bench", settings=settings))
    key = Key(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])
    drain(bench, receiver, env["AWS_ENDPOINT_URL"].removeprefix("http://"), key, "MinIO")


PARTS = [sessions, writers, backlog, backlog_of_minio]
