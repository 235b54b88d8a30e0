"""A tenant of the torture test: a user who changes its bucket through one interface, for the whole run.

It reads each file back before it changes that file again, so no later change can hide a lost one.
It never uses a name twice, so a lost removal stays in the listings. It also attempts what
modes, a bucket policy and quotas forbid.

tenants.rs starts it, with the administrator's HOME and DFS_CLUSTER. It ends with its standard input.
In HOME it writes journal-NAME.txt, figures-NAME.json and, at the end, its files to expected/NAME/.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from interfaces import BUCKETS, S3, Change, CommandLine, Http, Mount, Python, Rejected, Sync

from e2e.harness import Key


@dataclass(frozen=True)
class Profile:
    redundancy: list[str]
    changes_per_second: int  # On average. After a fault the tenant catches up.
    round_sizes: list[int]  # The numbers of changes that are acknowledged together.
    pause_seconds_min: float = 0


# By the name of the user and its bucket. Each redundancy survives two failures.
TENANTS = {
    "via-s3": Profile(["--ec=4+2", "--compress"], 20, [1]),
    "via-http": Profile(["--ec=3+2"], 20, [1]),
    "via-python": Profile(["--ec=4+2"], 30, [1, 16, 64, 128]),
    # It batches both its reads and its writes, so it can make most of the changes.
    "via-sync": Profile(["--ec=3+2"], 130, [400]),
    "via-mount": Profile(["--ec=2+2", "--compress"], 20, [1]),
    # In the pause the mount returns its delegation. A read that recalled it would stop the queueing.
    "via-write-behind": Profile(["--replicas=3"], 60, [300], pause_seconds_min=2.5),
}
# A user whose own quota is full.
FULL_USER = "full"
DIRS = [f"d{number}" for number in range(8)]
# The most files that a tenant changes. Their mean size is 6 KB.
SLOTS = 400
# Sizes, and how often each is drawn: inline, packed and erasure coded. The smallest holds a unique text.
SIZES = {64: 60, 2_000: 34, 30_000: 5, 400_000: 1}
# Files that are written once, and so must outlive all replacements and all garbage collection.
KEPT_SIZES = [64, 30_000, 400_000, 1_500_000] * 4
BYTES_LIMIT = 64 << 10
# The connections that verify the files of a round. With one, its latency would limit the rate of changes.
READERS = 16
INSPECTION_INTERVAL_SECONDS = 20
PUBLIC = b"for all tenants"
HOME = Path.home()


def set_up(binary):
    """Creates the users, their buckets, keys, policies and quotas."""

    def dfs(*args, input=b""):
        return subprocess.run([binary, *args], input=input, stdout=subprocess.PIPE, check=True).stdout

    def give(user, *paths):
        dfs("mkdir", *paths)
        dfs("chown", user, *paths)

    for bucket in ("limits", "shared"):
        dfs("bucket", "create", bucket)
        dfs("chmod", "755", f"{BUCKETS}/{bucket}")
    for user in [*TENANTS, FULL_USER]:
        dfs("user", "create", user)
        token = dfs("token", "create", "-q", "--user", user)
        node = os.environ["DFS_CLUSTER"].split(",")[0]
        dfs("--identity", HOME / f"{user}.dfs", "login", node, "--token-file", "-", input=token)
    give(FULL_USER, f"{BUCKETS}/limits/{FULL_USER}")
    dfs("quota", "set", "--user", FULL_USER, "--entries", "1")
    for user, profile in TENANTS.items():
        (HOME / f"{user}.key").write_bytes(dfs("--json", "key", "create", "--user", user))
        bucket, limited = f"{BUCKETS}/{user}", f"{BUCKETS}/limits/{user}"
        dfs("bucket", "create", user)
        dfs("chown", user, bucket)
        give(user, *(f"{bucket}/{name}" for name in [*DIRS, "kept"]))
        dfs("policy", "set", bucket, *profile.redundancy)
        # These are reached only if the usage drifts.
        for subject in ([bucket], ["--user", user]):
            dfs("quota", "set", *subject, "--bytes", "256MiB", "--entries", "5000")
        give(user, f"{limited}-bytes", f"{limited}-entries")
        dfs("quota", "set", f"{limited}-bytes", "--bytes", str(BYTES_LIMIT))
        dfs("quota", "set", f"{limited}-entries", "--entries", "0")

    # The policy decides against the mode of each file.
    statements = []
    for name, mode, effect in [("public", "600", "Allow"), ("secret", "644", "Deny")]:
        dfs("put", "-", f"{BUCKETS}/shared/{name}", input=PUBLIC)
        dfs("chmod", mode, f"{BUCKETS}/shared/{name}")
        statements.append(
            {
                "Effect": effect,
                "Principal": {"AWS": list(TENANTS)},
                "Action": "s3:GetObject",
                "Resource": f"arn:aws:s3:::shared/{name}",
            }
        )
    policy = HOME / "policy.json"
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    dfs("bucket", "set", "shared", "policy", policy)


@dataclass(frozen=True)
class File:
    path: str
    seed: str
    size: int

    def content(self):
        """Returns bytes that no other seed has. Half of them are zeros."""
        return (self.seed.encode() + random.Random(self.seed).randbytes(self.size // 2)).ljust(
            self.size, b"\0"
        )


class Tenant:
    def __init__(self, name, binary, mounts, seed):
        self.name = name
        self.rng = random.Random(f"{name} {seed}")
        self.slots: list[File | None] = [None] * SLOTS
        self.kept = []
        self.serial = 0
        self.journal = (HOME / f"journal-{name}.txt").open("w", buffering=1)
        self.figures = {"changes": 0, "acknowledgements": 0, "denials": 0, "quota_rejections": 0}
        self.pids = {"client": os.getpid()}

        hosts = [address.rpartition(":")[0] for address in os.environ["DFS_CLUSTER"].split(",")]
        created = json.loads((HOME / f"{name}.key").read_text())
        key = Key(created["access_key"], created["secret_key"])
        identity = HOME / f"{name}.dfs"
        self.reader = Http(hosts, key)
        self.thread = threading.local()
        self.readers = ThreadPoolExecutor(
            READERS, initializer=lambda: setattr(self.thread, "reader", Http(hosts, key))
        )
        self.command_line = CommandLine(binary, identity)
        self.full_user = CommandLine(binary, HOME / f"{FULL_USER}.dfs")
        self.mount = None
        if name == "via-s3":
            self.interface = S3(hosts, key)
        elif name == "via-http":
            self.interface = Http(hosts, key)
        elif name == "via-python":
            self.interface = Python(identity)
        elif name == "via-sync":
            self.interface = Sync(binary, identity, HOME / f"local-{name}", name, [*DIRS, "kept"])
        else:
            log_file = HOME / f"mount-{name}.txt"
            self.mount = Mount(binary, identity, mounts / name, log_file, name == "via-write-behind")
            self.interface = self.mount
            self.pids["mount"] = self.mount.process.pid

    def run(self, stop):
        profile = TENANTS[self.name]
        for number, size in enumerate(KEPT_SIZES):
            file = File(f"{self.name}/kept/k{number}", f"{self.name} kept {number}", size)
            self.apply([Change(None, file.path, file.content())], [file])
            self.kept.append(file)
        self.write_figures()
        started = inspected = time.monotonic()
        pause = 0
        while not stop.wait(pause):
            if time.monotonic() > inspected + INSPECTION_INTERVAL_SECONDS:
                self.inspect()
                self.write_figures()
                inspected = time.monotonic()
            self.change(self.rng.sample(range(SLOTS), self.rng.choice(profile.round_sizes)))
            due = started + self.figures["changes"] / profile.changes_per_second
            pause = max(due - time.monotonic(), profile.pause_seconds_min)
        self.finish()

    def change(self, numbers):
        """Verifies the files in these slots, and then changes each of them once."""
        olds = [self.slots[number] for number in numbers]
        if isinstance(self.interface, Sync):
            found = self.interface.read_all()
            expected = {file.path: file.content() for file in self.files()}
            assert found == expected, f"these differ: {dict(found.items() ^ expected.items()).keys()}"
            etags = [None] * len(olds)
        else:
            etags = list(self.readers.map(self.verify, olds))
        changes, files = zip(*map(self.plan, olds, etags), strict=True)
        self.apply(changes, files)
        for number, file in zip(numbers, files, strict=True):
            self.slots[number] = file

    def verify(self, file):
        """Checks the content of a slot's file, and returns its ETag."""
        if file is None:
            return None
        content, etag = self.thread.reader.read_with_etag(file.path)
        assert content == file.content(), f"{file} has {len(content)} other bytes: {content[:40]}"
        return etag

    def plan(self, old, etag):
        """Returns a change of a slot, and the file that the slot then has."""
        self.serial += 1
        [size] = self.rng.choices(list(SIZES), list(SIZES.values()))
        new = File(f"{self.name}/{self.rng.choice(DIRS)}/n{self.serial}", f"{self.name} {self.serial}", size)
        if old is None:
            return Change(None, new.path, new.content()), new
        removal = Change(old.path, None, None, old.content(), etag)
        kind = self.rng.choice(["overwrite", "overwrite", "rename", "remove"])
        if isinstance(self.interface, S3) and not self.interface.is_removable(old.path):
            kind = "overwrite"
        match kind:
            case "overwrite":
                return replace(removal, target=old.path, content=new.content()), replace(new, path=old.path)
            case "rename":
                return replace(removal, target=new.path), replace(old, path=new.path)
            case _:
                return removal, None

    def apply(self, changes, files):
        lines = [f"{change.source} -> {file}\n" for change, file in zip(changes, files, strict=True)]
        self.journal.write("".join(lines))
        self.interface.apply(changes)
        self.journal.write(f"acknowledged at {time.time():.3f}\n")
        self.figures["changes"] += len(changes)
        self.figures["acknowledgements"] += 1

    def files(self):
        return [*self.kept, *filter(None, self.slots)]

    def inspect(self):
        """Checks the listings, reads through the tenant's own interface, and attempts what is forbidden."""
        listed = {
            f"{self.name}/{directory}/{name}": size
            for directory in [*DIRS, "kept"]
            for name, size in self.reader.list(f"{self.name}/{directory}").items()
        }
        expected = {file.path: file.size for file in self.files()}
        assert listed == expected, f"only listed or only expected: {listed.items() ^ expected.items()}"
        for file in [self.rng.choice(self.kept), *self.rng.sample(self.files(), 8)]:
            assert self.interface.read(file.path) == file.content(), f"{file} has other bytes"
        self.attempt_forbidden(self.interface)
        # One tenant is enough for the attempts that take a process each.
        if self.name == "via-http":
            self.attempt_forbidden(self.command_line)
            self.exceed(self.full_user, f"limits/{FULL_USER}/new", 1)

    def attempt_forbidden(self, interface):
        other = self.rng.choice([name for name in TENANTS if name != self.name])
        assert interface.read("shared/public") == PUBLIC
        for function, argument in [
            (interface.read, "shared/secret"),
            (interface.read, f"{other}/kept/k0"),
            (interface.list, f"{other}/kept"),
            (interface.apply, [Change(None, f"{other}/kept/{self.name}", b"forbidden")]),
        ]:
            expect_rejection("denied", function, argument)
            self.figures["denials"] += 1
        self.exceed(interface, f"limits/{self.name}-entries/new", 1)
        self.exceed(interface, f"limits/{self.name}-bytes/new", BYTES_LIMIT + 1)

    def exceed(self, interface, path, size):
        expect_rejection("quota_exceeded", interface.apply, [Change(None, path, bytes(size))])
        self.figures["quota_rejections"] += 1
        if interface is self.mount and size > BYTES_LIMIT:
            # A mount creates the file first, and may take the part of a write that fits.
            assert len(self.reader.read(path)) <= BYTES_LIMIT, path
            interface.apply([Change(path, None)])
        assert not self.reader.list(path.rpartition("/")[0]), f"{path} was rejected, but exists"

    def finish(self):
        self.inspect()
        if self.mount:
            if self.mount.has_write_behind:
                self.figures["queued_batches"] = self.mount.metric("dfs_mount_queue_batches_total")
            self.mount.stop()
        for file in self.files():
            local = HOME / "expected" / file.path
            local.parent.mkdir(parents=True, exist_ok=True)
            local.write_bytes(file.content())
        self.write_figures()

    def write_figures(self):
        temporary = HOME / f"figures-{self.name}.new"
        temporary.write_text(json.dumps({"counts": self.figures, "pids": self.pids}))
        temporary.replace(temporary.with_suffix(".json"))


def expect_rejection(code, function, argument):
    try:
        function(argument)
    except Rejected as rejection:
        assert rejection.code == code, f"expected {code}, not {rejection}"
    else:
        raise AssertionError(f"expected {code}, but {function.__qualname__} succeeded: {argument!r:.200}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    verbs = parser.add_subparsers(dest="verb", required=True)
    verbs.add_parser("set-up", help="prepare the cluster, and print the names of the tenants")
    run = verbs.add_parser("run")
    run.add_argument("name", choices=TENANTS)
    run.add_argument("mounts", type=Path, help="a directory for mount points")
    run.add_argument("seed")
    args = parser.parse_args()
    if args.verb == "set-up":
        set_up(args.binary)
        print(*TENANTS)
        return
    stop = threading.Event()
    threading.Thread(target=lambda: (os.read(sys.stdin.fileno(), 1), stop.set()), daemon=True).start()
    Tenant(args.name, args.binary, args.mounts, args.seed).run(stop)


if __name__ == "__main__":
    main()
