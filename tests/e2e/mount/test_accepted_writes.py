"""Every byte whose `write` has succeeded ends up in the cluster or in a listed rescue copy.

Two local users write through two mounts, while quotas fill, a rate limit binds, the link slows down or
fails, and a mount freezes. `SEED` repeats the faults of a run, but not their timing.
"""

import contextlib
import mmap
import multiprocessing
import os
import random
import re
import signal
import time
from pathlib import Path

import pytest

from e2e.harness import Cluster, Mount, as_user, background, opened, random_bytes, run, sh, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

USERS = {"ann": 4000, "bob": 4001}
SECONDS = float(os.environ.get("SECONDS_OF_FAULTS", 60))
TAG = re.compile(rb"<record (\d{12})>")


def record(number, size):
    """No two records have the same bytes."""
    return b"<record %012d>" % number + random_bytes(size, number)


class Writer:
    """One user on one mount. It never overwrites or removes what it has written."""

    def __init__(self, own, shared, first):
        self.own, self.shared, self.number = own, shared, first
        self.rng = random.Random(first)
        self.accepted = {}  # The size of each record by its number.
        self.synced = set()

    def run(self, forked, stop):
        forked.wait(60)
        while not stop.exists():
            # Only a long run of changes in its own directory gets a write delegation.
            for _ in range(self.rng.choice([1, 60])):
                self.attempt(self.rng.choice([self.create, self.create, self.save, self.append_own]))
            self.attempt(self.rng.choice([self.append_shared, self.edit, self.map, self.stream]))
        return self.accepted, self.synced

    def attempt(self, step):
        try:
            step()
        except OSError:
            time.sleep(0.02)  # Keeps a refused writer from taking a processor.

    def put(self, fd, size=None):
        self.number += 1
        size = size or self.rng.choice([10, 10, 10, 3_000, 3_000, 100_000])
        data = record(self.number, size)
        if os.write(fd, data) == len(data):
            self.accepted[self.number] = size
            if self.rng.random() < 0.03:
                os.fsync(fd)
                self.synced.add(self.number)

    def new_name(self):
        directory = self.own / str(self.number // 50 % 1_000)
        directory.mkdir(exist_ok=True)
        self.number += 1
        return directory / str(self.number)

    def create(self):
        with opened(name := self.new_name(), os.O_WRONLY | os.O_CREAT | os.O_EXCL) as fd:
            self.put(fd)
        return name

    def save(self):
        name = self.create()
        name.rename(name.with_suffix(".done"))

    def append_own(self):
        with opened(self.own / f"log{self.number // 20}", os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
            self.put(fd)

    def append_shared(self):
        with opened(self.shared, os.O_WRONLY | os.O_APPEND) as fd:
            self.put(fd, 100)

    def edit(self):
        with opened(self.own / "image", os.O_RDWR | os.O_CREAT) as fd:
            os.lseek(fd, self.number % 1_000_000 * 128, os.SEEK_SET)
            self.put(fd, 100)

    def map(self):
        with opened(self.new_name(), os.O_RDWR | os.O_CREAT) as fd:
            data = record(self.number, 20_000)
            os.ftruncate(fd, len(data))
            with mmap.mmap(fd, len(data)) as pages:
                pages[:] = data
                self.accepted[self.number] = 20_000

    def stream(self):
        with opened(self.new_name(), os.O_WRONLY | os.O_CREAT) as fd:
            for _ in range(self.rng.randrange(1, 12)):
                self.put(fd, 400_000)


class Faults:
    """Each method is a context in which the fault lasts."""

    def __init__(self, cluster, mounts, rng):
        self.cluster, self.mounts, self.rng = cluster, mounts, rng

    def dfs(self, *args):
        self.cluster.dfs(*args, "--timeout", "60s")

    def shell(self, script):
        run(*self.cluster.launcher, "sh", "-ec", script)

    @contextlib.contextmanager
    def quota(self):
        subject = self.rng.choice([["/"], ["/0"], ["/1/bob"], ["--user", "ann"]])
        self.dfs("quota", "set", *subject, self.rng.choice(["--bytes", "--entries"]), 1)
        yield
        self.dfs("quota", "rm", *subject)

    @contextlib.contextmanager
    def rate_limit(self):
        self.dfs("user", "set", "ann", "--bytes", "200KiB")
        yield
        self.dfs("user", "set", "ann", "--bytes", "0")

    @contextlib.contextmanager
    def slow_link(self):
        self.shell("tc qdisc add dev lo root tbf rate 4mbit burst 128k latency 200ms")
        yield
        self.shell("tc qdisc del dev lo root")

    @contextlib.contextmanager
    def outage(self):
        self.shell("ip link set lo down")
        yield
        self.shell("ip link set lo up")

    @contextlib.contextmanager
    def frozen_mount(self):
        process = self.rng.choice(self.mounts).process
        process.send_signal(signal.SIGSTOP)
        self.dfs("find", "/", "--name", "none")
        yield
        process.send_signal(signal.SIGCONT)

    def run(self):
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            kinds = [self.quota, self.quota, self.rate_limit, self.slow_link, self.outage, self.frozen_mount]
            for fault in self.rng.sample(kinds, len(kinds)):
                time.sleep(self.rng.uniform(0.5, 3))
                seconds = self.rng.uniform(1, 8)
                print(f"{fault.__name__} for {seconds:.1f} s")
                with fault():
                    time.sleep(seconds)


@pytest.fixture
def cluster():
    """One node in a network namespace, with all its clients."""
    name = f"dfs-writes-{os.getpid()}"
    if run("sh", "-c", f"tc -V && ip netns add {name}", status=None).returncode != 0:
        pytest.skip("no network namespaces, or no iproute2")
    launcher = ["nsenter", f"--net=/run/netns/{name}"]
    try:
        sh(f"ip -n {name} link set lo up")
        with Cluster(os.environ["DFS"], launcher=launcher) as cluster:
            cluster.add_node(launcher=launcher, gateways=False)
            yield cluster
    finally:
        run("ip", "netns", "delete", name)


def found_in(contents, accepted):
    """Returns the numbers of the accepted records that these contents have entirely."""
    found = set()
    for content in contents:
        for tag in TAG.finditer(content):
            number = int(tag[1])
            if number in accepted and content.startswith(record(number, accepted[number]), tag.start()):
                found.add(number)
    return found


@pytest.mark.parametrize("mode", [[], ["--write-behind"]], ids=["default", "write-behind"])
def test_no_accepted_write_is_lost(cluster, mode, tmp_path):
    seed = int(os.environ.get("SEED", random.randrange(1 << 32)))
    print(f"SEED={seed}")
    for name, uid in USERS.items():
        cluster.dfs("user", "add", name, "--uid", uid)
    cluster.dfs("put", "-", "/shared")
    cluster.dfs("chmod", "666", "/shared")
    for number in 0, 1:
        for name in USERS:
            cluster.dfs("mkdir", "-p", f"/{number}/{name}")
            cluster.dfs("chmod", "777", f"/{number}/{name}")
            cluster.dfs("chown", name if number == 0 else "ann", f"/{number}/{name}")
    flags = [*mode, "--allow-other", "--dirty-size", "4MiB", "--timeout", "5s"]
    with contextlib.ExitStack() as stack:
        # The first acts for each local user, and the second as one user of the cluster.
        mounts = [Mount(cluster, flags=flags, user=user) for user in (None, "ann")]
        for mount in mounts:
            stack.callback(mount.close)
            mount.start()
        # A writer that is forked while a process starts would keep that one's pipes open.
        forked = multiprocessing.Barrier(len(mounts) * len(USERS) + 1)
        writers = []
        for number, mount in enumerate(mounts):
            for name, uid in USERS.items():
                writer = Writer(mount.path / f"{number}/{name}", mount.path / "shared", len(writers) * 10**9)
                # On the second mount, new entries appear as root's.
                uid = uid if number == 0 else 0
                writers.append(background(as_user, uid, writer.run, forked, mounts[0].dir / "stop"))
        forked.wait(60)
        try:
            Faults(cluster, mounts, random.Random(seed)).run()
        finally:
            (mounts[0].dir / "stop").touch()
        results = [writer.result(300) for writer in writers]
        copies = []
        for mount in mounts:
            until(lambda mount=mount: mount.metric("dfs_mount_open_files") == 0, "all files are closed", 120)
            counters = ["queue_batches", "replayed_changes", "lost_changes", "conflict_copies"]
            print({name: mount.metric(f"dfs_mount_{name}_total") for name in counters})
            mount.stop()
            assert "it is lost" not in mount.log()
            copies += mount.rescue_copies()

    accepted = {number: size for sizes, _ in results for number, size in sizes.items()}
    cluster.dfs("get", "-r", "/", tmp_path / "all")
    files = [path for path in Path(tmp_path / "all").rglob("*") if path.is_file()]
    in_place = found_in((it.read_bytes() for it in files if ".conflict-" not in it.name), accepted)
    beside = found_in((it.read_bytes() for it in files if ".conflict-" in it.name), accepted)
    rescued = found_in((it["content"] for it in copies), accepted)
    print(f"{len(accepted)} records: {len(in_place)} in place, {len(beside)} beside, {len(rescued)} rescued")
    assert all(len(sizes) > 20 for sizes, _ in results)
    assert accepted.keys() - in_place - beside - rescued == set()
    assert set().union(*(synced for _, synced in results)) - in_place == set()
