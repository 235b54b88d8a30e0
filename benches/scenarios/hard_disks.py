"""A model of hard disks

**These figures come from a model, not from real disks.** Each disk is ext4 on a block device that serves
one request at a time, in the order of arrival. It moves 200 MiB/s, and takes 8 ms for a seek. A request
needs a seek if it follows a flush, or does not start within 256 KiB after the previous one.

The model leaves out a drive's cache, read-ahead and reordering of requests, which all favour scattered
access. It also leaves out that short seeks and outer tracks are faster, shingled recording, and errors.
The file systems are new and almost empty, and their inodes stay cached. Only contents are on these disks
for dfs, which keeps its metadata on the machine's own disk. MinIO keeps both on them.

- **ms/MiB** is the time for which all disks together were busy, for each MiB of content. The transfer alone
  takes 5, or 7.5 for a write with 4+2. Reads start with an empty page cache, except for the third GET.
- Clients use S3 on loopback. The first rows have one server with one disk. For 4+2, dfs has seven nodes with
  one disk each, and MinIO one server with six.
- A node with eight disks scrubs its chunks. Then their other holder dies, and repair copies them all to a
  second node with eight disks.
  **Disks busy** is how many of a node's eight disks read (scrub) or write (repair) while one of them does.
- For the **reads during a repair**, one of three nodes is dead. The other two have one disk each, and
  repair both reads and writes each of those. Two clients on each node read other files, of 300 KiB, from
  the same disks, each file once. They do so before the repair starts, and again while both nodes are
  copying. The rates depend on the machine too, unless the disks were busy nearly all the time.
"""

import contextlib
import functools
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

from bench import STEADY, once
from e2e.harness import MIB, Cluster, Repeater, random_bytes, stores, until, write_random
from hard_disk import HardDisk, Usage, sync
from peers.minio import Minio

KIB = 1024
BUCKET = "bench"
# The longest that a scrub or a repair may take at `--scale 1`.
WAIT_SECONDS = 400
READERS_PER_NODE = 2
READ_BYTES = 300 * KIB
READ_SECONDS = 5
# A read rate from a shorter time would be mostly chance.
READ_SECONDS_MIN = 1.5


def size_text(size):
    return f"{size // MIB} MiB" if size >= MIB else f"{size // KIB} KiB"


def s3_client(env):
    """Takes the variables of `stores.aws_env`. The client hashes no content, and does not retry."""
    import boto3
    from botocore.config import Config

    return boto3.client(
        "s3",
        endpoint_url=env["AWS_ENDPOINT_URL"],
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
        region_name=env["AWS_REGION"],
        config=Config(
            s3={"addressing_style": "path", "payload_signing_enabled": False},
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            retries={"total_max_attempts": 1},
            max_pool_connections=64,
            proxies={},
        ),
    )


def read_object(s3, key):
    return s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()


class Store:
    """A bucket on `disks`, with its client `s3`. A subclass sets both."""

    def warm_up(self):
        """Has the server create its first files and connections outside the measurements."""
        objects = Objects(1, 200 * KIB)
        self.put(objects, 1)
        self.get(objects, 1)

    def put(self, objects, clients):
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(lambda key: self.s3.put_object(Bucket=BUCKET, Key=key, Body=objects[key]), objects))

    def get(self, objects, clients):
        def check(key):
            assert read_object(self.s3, key) == objects[key], f"{key} has other bytes"

        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(check, objects))


class Objects(dict):
    """Random contents by key. They are made in advance, so that the clients keep up with the disks."""

    def __init__(self, count, size):
        keys = [f"{size}/{number}" for number in range(count)]
        super().__init__((key, random_bytes(size, seed=key)) for key in keys)
        self.bytes = count * size


class MinioStore(Store):
    def __init__(self, bench, coded):
        self.disks = [HardDisk(bench) for _ in range(6 if coded else 1)]
        drives = [disk.path for disk in self.disks]
        env = bench.enter_context(stores.minio(bench.disk, BUCKET, drives, parity=2 if coded else 0))
        self.s3 = s3_client(env)
        self.warm_up()


class DfsStore(Store):
    """A cluster whose first node is the gateway of `s3`. Commands have the names that 0.31 knows too."""

    def __init__(self, bench, disk_counts, capacities=None):
        """Takes each node's number of disks, and its weight in the ring. With 0 it uses the machine's."""
        self._bench = bench
        self.node_disks = [[HardDisk(bench) for _ in range(count)] for count in disk_counts]
        self.disks = [disk for disks in self.node_disks for disk in disks]
        self.cluster = bench.enter_context(Cluster(bench.binary))
        for index, disks in enumerate(self.node_disks):
            self._add_node(disks, [f"--capacity={capacities[index]}"] if capacities else [])
        self.settle()
        self._key = self.cluster.key()
        self.s3 = self.client(self.cluster.nodes[0])
        self.s3.create_bucket(Bucket=BUCKET)
        self.warm_up()

    def client(self, node):
        return s3_client(stores.aws_env(node.s3_url, self._key.access_key, self._key.secret_key))

    def _add_node(self, disks, args):
        args = [*args, *(f"--chunks={disk.path}" for disk in disks)]
        # A node finds out at its start whether a disk seeks, so the disks take their time meanwhile.
        with Usage(disks) if disks else contextlib.nullcontext():
            # Small segments of the log only shorten the start.
            self.cluster.add_node(args=args, env=STEADY | {"DFS_LOG_SEGMENT_SIZE": "4MiB"})
        # A disk in use has all these directories. On a new one, each would cost a sync.
        for disk in disks:
            for prefix in range(256):
                (disk.path / f"chunks/{prefix:02x}").mkdir(exist_ok=True)

    def fill(self, name, count, size, *policy):
        """Stores a directory of random files, faster than through S3. Returns their keys."""
        local = self._bench.memory / name
        for number in range(count):
            write_random(local / str(number), size)
        remote = f"/s3/{BUCKET}/{name}"
        self.cluster.dfs("mkdir", remote)
        if policy:
            self.cluster.dfs("policy", "set", remote, *policy)
        self.cluster.dfs("put", "-qr", "--ack", "all", local, f"/s3/{BUCKET}/")
        shutil.rmtree(local)
        return [f"{name}/{number}" for number in range(count)]

    def wait(self, condition, what):
        until(condition, what, WAIT_SECONDS * max(1, self._bench.scale), interval=0.5)

    def settle(self, seconds=0):
        """Waits until all nodes are in the ring and have their chunks, and that has lasted for `seconds`."""
        since = None

        def is_settled():
            nonlocal since
            ring = self.cluster.json("ring", "show")
            members = {share["node"] for share in ring["shares"]}
            is_whole = len(ring["epochs"]) == 1 and all(node.id in members for node in self.cluster.running)
            if not is_whole or self.cluster.json("status")["ring"]["under_replicated"]:
                since = None
                return False
            since = since or time.monotonic()
            return time.monotonic() - since >= seconds

        self.wait(is_settled, "the ring has settled")

    def stored_bytes(self, nodes):
        """Returns the bytes of the chunks on these nodes, as of their last heartbeats."""
        ids = [node.id for node in nodes]
        return sum(it["chunk_bytes"] or 0 for it in self.cluster.json("status")["nodes"] if it["node"] in ids)

    def copied_bytes(self, nodes):
        """Returns the bytes that repair has stored on these nodes since their start."""
        ids = [node.id for node in nodes]
        return sum(it["copied_bytes"] for it in self.cluster.json("repair") if it["node"] in ids)

    def kill_last_node(self):
        """Returns once all nodes know that it is down. Its repair waits for `start_repair`."""
        self.cluster.dfs("config", "set", "--yes", "offline_after", "30m")
        self.cluster.nodes[-1].kill()
        self.cluster.wait_for_status(
            lambda status: any(node["state"] == "silent" for node in status["nodes"]), "the node is down"
        )
        time.sleep(1.5)  # The other nodes learn it with their next heartbeat.

    def start_repair(self):
        self.cluster.dfs("config", "set", "--yes", "offline_after", "5s")


def coded_store(bench):
    if bench.peer:
        return MinioStore(bench, coded=True)
    store = DfsStore(bench, [1] * 7)
    store.cluster.dfs("policy", "set", "/", "--ec", "4+2")
    return store


def record_cost(bench, row, usage, content_bytes, disks=None):
    mib = content_bytes / MIB
    bench.record(row, 1000 * usage.total("seconds", disks) / mib, "ms/MiB")
    bench.record(row, usage.total("seeks", disks) / mib, "seeks/MiB")


def put_and_get(bench, store, count, size, clients, prefix=""):
    objects = Objects(bench.scaled(count, least=2), size)
    load = f"{size_text(size)}, {clients} clients"
    with Usage(store.disks) as usage:
        store.put(objects, clients)
        usage.finish_writes()
    record_cost(bench, f"{prefix}PUT {load}", usage, objects.bytes)
    with Usage(store.disks, cold=True) as usage:
        store.get(objects, clients)
    record_cost(bench, f"{prefix}GET {load}", usage, objects.bytes)
    return objects


@once
def one_disk(bench):
    store = MinioStore(bench, coded=False) if bench.peer else DfsStore(bench, [1])
    put_and_get(bench, store, 32, 8 * MIB, clients=32)
    put_and_get(bench, store, 300, 64 * KIB, clients=16)
    objects = put_and_get(bench, store, 320, 300 * KIB, clients=16)
    store.get(objects, clients=16)
    with Usage(store.disks) as usage:
        store.get(objects, clients=16)
    record_cost(bench, f"third GET of {len(objects):,} × 300 KiB", usage, objects.bytes)


@once
def erasure_code(bench):
    store = coded_store(bench)
    put_and_get(bench, store, 48, 2 * MIB, clients=8, prefix="4+2: ")
    put_and_get(bench, store, 8, 16 * MIB, clients=8, prefix="4+2: ")
    if bench.peer:
        return
    *survivors, victim = store.cluster.nodes
    store.settle(seconds=2)
    total = store.stored_bytes(store.cluster.nodes)
    lost = store.stored_bytes([victim])
    copied_before = store.copied_bytes(survivors)
    store.kill_last_node()
    with Usage(store.disks, cold=True) as usage:
        store.start_repair()
        store.wait(lambda: store.stored_bytes(survivors) >= total, "the fragments are rebuilt")
        usage.finish_writes()
    record_cost(bench, "4+2: rebuild of a dead node", usage, lost)
    store.cluster.dfs("config", "unset", "--yes", "offline_after")
    store.cluster.dfs("node", "remove", "--force", "--yes", victim.id)
    store.settle(seconds=3)
    moved = store.copied_bytes(survivors) - copied_before
    bench.record(
        "4+2: bytes rebuilt or moved for each byte of that node, with its removal", moved / lost, "×"
    )


@once
def space(bench):
    store = coded_store(bench)

    def used_bytes():
        sync(store.disks)
        return sum(disk.used_bytes() for disk in store.disks)

    objects = Objects(bench.scaled(48, least=2), MIB)
    before = used_bytes()
    with Usage(store.disks) as usage:
        store.put(objects, clients=8)
        usage.finish_writes()
    bench.record("4+2: space for files of 1 MiB", (used_bytes() - before) / objects.bytes, "×")


def scrub_and_repair(bench, count, size):
    if bench.peer:
        return
    # With these weights, the two replicas of a chunk are on the source and on the node that dies.
    # A target that joined instead would add the cost of preparing its disks.
    store = DfsStore(bench, [8, 8, 0], capacities=["100TiB", "1GiB", "100TiB"])
    source, target, _ = store.cluster.nodes
    source_disks, target_disks, _ = store.node_disks
    store.fill("files", bench.scaled(count), size, "--replicas", "2")
    store.settle(seconds=2)
    stored = store.stored_bytes([source])
    missing = stored - store.stored_bytes([target])
    files = f"files of {size_text(size)}"

    with Usage(source_disks, cold=True) as usage:
        store.cluster.dfs("scrub", "--now")
        store.wait(
            lambda: not any(it["running"] for it in store.cluster.json("scrub")), "the scrub has ended"
        )
    assert usage.total("read") >= 0.9 * stored, "the scrub has not read the chunks from the disks"
    record_cost(bench, f"scrub, {files}", usage, stored)
    bench.record(f"scrub, {files}: disks busy", usage.disks_busy("read"))

    store.kill_last_node()
    with Usage(store.disks, cold=True) as usage:
        store.start_repair()
        store.wait(lambda: store.stored_bytes([target]) >= stored, "the chunks are copied")
        usage.finish_writes()
    record_cost(bench, f"repair, {files}: source", usage, missing, source_disks)
    record_cost(bench, f"repair, {files}: target", usage, missing, target_disks)
    bench.record(f"repair, {files}: disks busy on the target", usage.disks_busy("written", target_disks))


@once
def small_chunks(bench):
    scrub_and_repair(bench, 1500, 64 * KIB)


@once
def large_chunks(bench):
    scrub_and_repair(bench, 32, 16 * MIB)


def read_until(clients, keys, is_over=lambda: False):
    """Reads each key at most once, for `READ_SECONDS` at most. Returns the bytes and the seconds taken."""
    unread = list(keys)

    def read(s3):
        try:
            key = unread.pop()
        except IndexError:
            return time.sleep(0.05)
        assert len(read_object(s3, key)) == READ_BYTES
        return time.monotonic()

    start = time.monotonic()
    with contextlib.ExitStack() as stack:
        calls = [functools.partial(read, s3) for s3 in clients] * READERS_PER_NODE
        readers = [stack.enter_context(Repeater(call)) for call in calls]
        deadline = start + READ_SECONDS
        until(lambda: not unread or is_over() or time.monotonic() > deadline, "the end", interval=0.05)
        # Only whole reads count. The last ones are awaited, so that a stalled read lowers the rate.
        unread.clear()
    ends = [end for reader in readers for end in reader.results if end]
    return len(ends) * READ_BYTES, max(ends) - start


def reads_during_repair(bench, size):
    if bench.peer:
        return
    # With these weights, the node that dies has one of the two replicas of nearly each chunk.
    store = DfsStore(bench, [1, 1, 0], capacities=["64GiB", "64GiB", "100TiB"])
    survivors = store.cluster.nodes[:2]
    # A gateway prefers its own node, so a single one would leave the other disk idle.
    clients = [store.client(node) for node in survivors]
    # These have three replicas, so repair neither copies them nor brings them into a cache.
    keys = store.fill("read", bench.scaled(1200, least=40), READ_BYTES)
    random.Random(1).shuffle(keys)
    # At least 16 files, so that each survivor lacks some.
    count = bench.scaled(1024 * MIB // size, least=16)
    store.fill("repaired", count, size, "--replicas", "2")
    store.settle(seconds=2)
    # After the repair, each survivor has every chunk.
    total = len(keys) * READ_BYTES + count * size
    missing = [total - store.stored_bytes([node]) for node in survivors]
    store.kill_last_node()
    read_until(clients, keys[:8])  # The gateways find out which nodes respond.

    with Usage(store.disks, cold=True) as alone:
        alone_bytes, alone_seconds = read_until(clients, keys[8::2])
    assert alone.total("read") >= 0.9 * alone_bytes, "the reads came from a cache"
    assert alone.total("written") < MIB, "the repair has started early"

    with Usage(store.disks, cold=True) as usage:

        def progress():
            """Only repair writes. The journal counts too, so this is never too low."""
            return [usage.total("written", [disk]) / goal for disk, goal in zip(store.disks, missing)]

        store.start_repair()
        until(lambda: min(progress()) > 0.01, "both nodes are copying", interval=0.02)
        before = usage.total("written")
        read_bytes, seconds = read_until(clients, keys[9::2], lambda: max(progress()) > 0.8)
        written = usage.total("written") - before
    assert bench.scale < 1 or seconds >= READ_SECONDS_MIN, "the repair was too short; raise --scale"

    row = f"reads during a repair of files of {size_text(size)}"
    alone_rate = alone_bytes / alone_seconds
    busy = alone.total("seconds") / len(store.disks) / alone_seconds
    bench.record(f"{row}: rate against that before", read_bytes / seconds / alone_rate, "×")
    bench.record(f"{row}: rate before", alone_rate / MIB, "MiB/s")
    bench.record(f"{row}: disks' busy time before", 100 * busy, "%")
    bench.record(f"{row}: repair's writes meanwhile", written / seconds / MIB, "MiB/s")


@once
def reads_during_small_repair(bench):
    reads_during_repair(bench, 64 * KIB)


@once
def reads_during_large_repair(bench):
    reads_during_repair(bench, 16 * MIB)


PARTS = [
    one_disk,
    erasure_code,
    space,
    small_chunks,
    large_chunks,
    reads_during_small_repair,
    reads_during_large_repair,
]
PEERS = [Minio]
