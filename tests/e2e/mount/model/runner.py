"""Runs each operation on the cluster and on the model, and compares them.

Users take turns, so each result has exactly one right value. Two kinds of work are concurrent: the
races, and the splits, merges and leadership transfers that run during the users' operations.
"""

import collections
import contextlib
import os
import random
import zlib

from e2e.harness import background, keys_of, opened, until, versions

from .interfaces import S3, Cli, Fuse, Http
from .tree import ADMIN, READ, SNAPSHOTS, WRITE, Directory, File, Rejected, Tree, User, usage_of
from .versioned_tree import VersionedTree
from .workload import CHUNK_BYTES, DIRECTORY_NAMES, SHARED_CHUNKS, WEIGHTS, NoCandidate, Workload

ANN, BOB, EVE = User("ann", "staff"), User("bob", "staff"), User("eve", "others")

# Steps that consist of several operations, or that the model does not see.
SCENARIO_WEIGHTS = {
    "keep_open": 5,
    "read_snapshot": 10,
    "share_by_fsync": 2,
    "race_to_create": 2,
    "race_to_overwrite": 2,
    "change_shards": 6,
    "change_ranges": 4,
    "exceed_quota": 3,
    "change_policy": 3,
    "apply_policy": 2,
    "collect_garbage": 0.5,
}
# The flags of `dfs policy set`. An erasure code needs larger chunks than the others have.
POLICIES = [
    "--ec 2+1 --chunk-size 1MiB",
    "--ec 2+1 --chunk-size 1MiB --compress",
    f"--replicas 1 --allow-lower-tolerance --chunk-size {CHUNK_BYTES}",
    "--replicas 2 --compress",
    "--replicas 3",
    "",
]
STEPS_PER_COMPARISON = 50
ATTEMPTS_MAX = 200
OPEN_FILES_MAX = 12
SHARDS_MAX = 6
RANGES_MAX = 6
# Where name ranges start. Those at "e" and "r" are often empty, so that they can be merged.
BOUNDARIES = ["d2", "d3", "e", "f1", "f2", "f3", "r"]
# Limits that no run reaches. Shards learn each other's usage late, so only these and 0 give certain results.
HIGH_LIMITS = ["--bytes", "1TiB", "--entries", "1000000"]
# The cluster's limit on the shards that an ordinary user's snapshots split off. The model has no shards.
HOME_SHARDS_MAX = 16
# More references to a chunk than a shard examines when it looks for a duplicate.
PRIVATE_COPIES = 70


def _brief(value):
    if isinstance(value, bytes):
        return f"<{len(value)} bytes, CRC {zlib.crc32(value):08x}>"
    return "/" + "/".join(value) if isinstance(value, tuple) else repr(value)


def _outcome(function, *args):
    """Returns the result of the call, or its `Rejected`."""
    try:
        return function(*args)
    except Rejected as rejected:
        return rejected


def _agrees(actual, expected):
    if isinstance(actual, Rejected) and isinstance(expected, Rejected):
        return actual.args[0] in expected.args
    return actual == expected


class Runner:
    """Needs a cluster of its own, and a umask of 0. It prints each step, which pytest shows on failure."""

    def __init__(self, cluster, new_mount, seed):
        self.cluster = cluster
        self.rng = random.Random(seed)
        self.tree = Tree()
        self.workload = Workload(self.tree, self.rng)
        self.weights = WEIGHTS | SCENARIO_WEIGHTS
        self.succeeded = collections.Counter()  # By operation.
        self.snapshot_attempts = collections.Counter()  # By user.
        self.open_files = collections.deque()  # Descriptors.
        self.shard_change = None  # The future of the one that may be running.

        self.bucket = cluster.bucket()
        self.root = f"/s3/{self.bucket}"
        cluster.dfs("chmod", "777", self.root)
        cluster.dfs("policy", "set", "/", "--chunk-size", CHUNK_BYTES)
        self.admin = Http(cluster, self.bucket, ADMIN, cluster.admin_key, 0)
        self.admin_s3 = S3(cluster, self.bucket, ADMIN, cluster.admin_key, 1)
        self.interfaces = [self.admin, self.admin_s3]
        for node, user in enumerate([ANN, BOB, EVE]):
            self._add_user(user, node)
        self.mounts = [
            Fuse(
                cluster,
                self.bucket,
                user,
                new_mount(*flags, cluster=cluster, remote=self.root, user=user.name),
            )
            for user, flags in [(ANN, []), (BOB, ["--strict"])]
        ]
        self.interfaces += 3 * self.mounts  # A mount has the most state, so it gets more turns.
        for name in DIRECTORY_NAMES[:2]:
            self.check(self.admin, "mkdir", (name,), 0o777)
        cluster.dfs("shard", "split", f"{self.root}/{DIRECTORY_NAMES[0]}")
        # Leaves one range, and names that have returned from another.
        for verb, name in [("split", "f1"), ("split", "f3"), ("merge", "f1")]:
            cluster.dfs("shard", verb, f"{self.root}/{DIRECTORY_NAMES[0]}", "--at", name)
        cluster.dfs("quota", "set", self.root, *HIGH_LIMITS)
        self.tree.root.has_quota = True
        cluster.dfs("policy", "set", f"{self.root}/{DIRECTORY_NAMES[1]}", *POLICIES[0].split())
        self.tree.lookup(ADMIN, (DIRECTORY_NAMES[1],)).has_policy = True
        self._store_private_copies()

    def _add_user(self, user, node):
        cluster = self.cluster
        cluster.dfs("user", "add", user.name, "--group", user.group)
        cluster.dfs("quota", "set", "--user", user.name, *HIGH_LIMITS)
        key = cluster.key("--user", user.name)
        identity = cluster.dir / f"{user.name}.dfs"
        token = cluster.dfs("token", "create", "-q", "--user", user.name).stdout.decode().strip()
        cluster.dfs("--identity", identity, "login", cluster.nodes[0].listen, "--token", token)
        self.interfaces += [
            Cli(cluster, self.bucket, user, identity),
            Http(cluster, self.bucket, user, key, node),
            S3(cluster, self.bucket, user, key, node - 1),
        ]

    def _store_private_copies(self):
        """Stores half of the shared chunks many times, where no ordinary user can read them."""
        self.cluster.dfs("mkdir", "--mode", "700", "/private")
        self.cluster.dfs("put", "-", "/private/original", input=b"".join(2 * SHARED_CHUNKS[:3]))
        copies = [
            {"op": "cp", "from": "/private/original", "to": f"/private/{n}"} for n in range(PRIVATE_COPIES)
        ]
        assert self.cluster.api("POST", "/v1/batch", {"operations": copies}).status == 200

    def run(self, steps):
        for step in range(1, steps + 1):
            [name] = self.rng.choices(list(self.weights), list(self.weights.values()))
            self._step(name)
            if step % STEPS_PER_COMPARISON == 0:
                self.compare_entries()

    def _step(self, name):
        with contextlib.suppress(NoCandidate):
            if hasattr(self.workload, name):
                self._run_operation(name, *getattr(self.workload, name)())
            else:
                getattr(self, name)()

    def run_missing_operations(self, operations):
        """Tries each operation that has never succeeded some more, so that no seed has to be lucky."""
        for operation in ATTEMPTS_MAX * [*operations]:
            if not self.succeeded[operation]:
                if operation == "rmdir":  # There may be no empty directory left.
                    self._step("mkdir")
                self._step(operation)
        print(self.succeeded)
        assert [operation for operation in operations if not self.succeeded[operation]] == []

    def close(self):
        while self.open_files:
            os.close(self.open_files.pop())

    def _supporting(self, operation):
        return [interface for interface in self.interfaces if hasattr(interface, operation)]

    def _run_operation(self, operation, *args):
        interface = self.rng.choice(self._supporting(operation))
        # For other users, these depend on shard boundaries; see docs/design/security/permissions.md.
        if operation in ("remove_tree", "purge_tree", "undelete") and args[0][-1] in DIRECTORY_NAMES:
            interface = self.admin
        # Most users would be denied.
        if operation in ("create_snapshot", "remove_snapshot") and self.rng.random() < 0.6:
            owner = self.tree.lookup(ADMIN, args[0]).owner
            interface = self.rng.choice([it for it in self._supporting(operation) if it.user == owner])
        if operation == "create_snapshot" and args[0]:
            self.snapshot_attempts[interface.user] += 1
            if self.snapshot_attempts[interface.user] > HOME_SHARDS_MAX:
                interface = self.admin
        if operation == "remove_snapshot":
            self._compare_snapshot((*args[0], SNAPSHOTS, args[1]))
        ctime = self._ctime(args[0]) if operation in ("rename", "rename_over", "exchange") else None
        if self.check(interface, operation, *args) is not None:
            return
        if ctime:
            assert self._ctime(args[1]) > ctime, "a rename must set the ctime"
        for path in (arg for arg in args if isinstance(arg, tuple)):
            self._read_back(path)

    def _read_back(self, path):
        read = "list" if not path or path[-1] in DIRECTORY_NAMES else "read"
        self.check(self.rng.choice(self._supporting(read)), read, path)

    def _ctime(self, path):
        return self.cluster.api("GET", f"/v1/entries{self.admin.remote(path)}").json()["ctime"]

    def check(self, interface, operation, *args):
        """Runs the operation on both sides, and returns its result or its `Rejected`."""
        expected = _outcome(getattr(self.tree, operation), interface.user, *args)
        print(f"{interface}: {operation} {' '.join(map(_brief, args))} -> {_brief(expected)}")
        if isinstance(expected, Rejected) and isinstance(interface, (S3, Fuse)):
            expected = Rejected(*("denied" if code == "retained" else code for code in expected.args))
        actual = None

        def is_final():
            nonlocal actual
            actual = _outcome(interface.call, operation, *args)
            # Without --strict, the guide allows EEXIST for a second after a removal elsewhere.
            may_lag = interface is self.mounts[0] and _agrees(actual, Rejected("exists"))
            return _agrees(actual, expected) or not may_lag

        until(is_final, "the mount's cached names expire", seconds=10)
        if not _agrees(actual, expected):
            cause = actual if isinstance(actual, Rejected) else None
            raise AssertionError(
                f"{interface}: {operation} gave {_brief(actual)}, not {_brief(expected)}"
            ) from cause
        self.succeeded[operation] += not isinstance(expected, Rejected)
        return expected

    def _allows(self, interfaces, access):
        """Returns a filter for the entries to which all of these users have the access."""
        return lambda path, entry: all(
            _outcome(self.tree.lookup, interface.user, path, access) is entry for interface in interfaces
        )

    # --- Scenarios ---

    def keep_open(self):
        """Leaves a file open and cached on a mount, which must not change any later result."""
        mount = self.rng.choice(self.mounts)
        path, file = self.workload.existing(File, self._allows([mount], READ))
        print(f"{mount}: keep_open {_brief(path)}")
        self.open_files.append(os.open(mount.local(path), os.O_RDONLY))
        assert os.read(self.open_files[-1], len(file.data) + 1) == file.data
        if len(self.open_files) > OPEN_FILES_MAX:
            os.close(self.open_files.popleft())

    def read_snapshot(self):
        operation, *args = self.workload.snapshot_read()
        interfaces = [it for it in self._supporting(operation) if not isinstance(it, S3)]
        result = self.check(self.rng.choice(interfaces), operation, *args)
        self.succeeded["read_snapshot"] += not isinstance(result, Rejected)

    def share_by_fsync(self):
        """Both mounts have a file open, and overwrite the same bytes in an order that fsync defines."""
        path, file = self.workload.existing(File, self._allows(self.mounts, READ | WRITE))
        offset = self.rng.randrange(len(file.data))
        print(f"share_by_fsync {_brief(path)} {offset}")
        with contextlib.ExitStack() as stack:
            fds = [stack.enter_context(opened(mount.local(path), os.O_RDWR)) for mount in self.mounts]
            for writer, reader in self.rng.sample([fds, fds[::-1]], 2):
                data = self.workload.content()
                os.pwrite(writer, data, offset)
                os.fsync(writer)
                self.tree.write_at(self.mounts[fds.index(writer)].user, path, offset, data)
                os.fsync(reader)
                assert os.pread(reader, len(file.data) + 1, 0) == file.data, "stale bytes after fsync"

    def _race(self, interfaces, operation, args_for):
        """Runs the operation concurrently with different contents. Returns the one winner and its content."""
        contents = [self.workload.content() for _ in interfaces]
        print(f"race of {', '.join(map(str, interfaces))}: {operation} {_brief(args_for(b'')[0])}")
        calls = [
            background(_outcome, interface.call, operation, *args_for(data))
            for interface, data in zip(interfaces, contents)
        ]
        outcomes = [call.result() for call in calls]
        losers = [outcome for outcome in outcomes if _agrees(outcome, Rejected("exists", "conflict"))]
        assert outcomes.count(None) == 1 and len(losers) == len(outcomes) - 1, outcomes
        winner = outcomes.index(None)
        return interfaces[winner].user, contents[winner]

    def race_to_create(self):
        interfaces = self.rng.sample(self._supporting("create"), 3)
        directory, _ = self.workload.existing(Directory, self._allows(interfaces, 0o7))
        path = (*directory, f"race-{self.rng.randrange(1 << 32)}")
        user, data = self._race(interfaces, "create", lambda data: [path, data, 0o666])
        self.tree.create(user, path, data, 0o666)
        self._read_and_purge(path)

    def race_to_overwrite(self):
        interfaces = self.rng.sample(self._supporting("overwrite_if"), 3)
        directory, _ = self.workload.existing(Directory, self._allows(interfaces, 0o7))
        path = (*directory, f"race-{self.rng.randrange(1 << 32)}")
        self.check(self.admin, "create", path, self.workload.content(), 0o666)
        etag = versions(self.cluster, self.admin.remote(path))[0]["etag"]
        user, data = self._race(interfaces, "overwrite_if", lambda data: [path, etag, data])
        self.tree.overwrite(user, path, data)
        self._read_and_purge(path)

    def _read_and_purge(self, path):
        """Ends a race. Its file must go, or later steps would depend on the winner as well as the seed."""
        self.check(self.rng.choice(self._supporting("read")), "read", path)
        self.cluster.dfs("rm", "--purge", self.admin.remote(path))
        del self.tree.lookup(ADMIN, path[:-1]).entries[path[-1]]

    def change_shards(self):
        """Starts a split, a merge or a leadership transfer, and lets it run during the next steps."""
        self._finish_shard_change()
        directory = self.admin.remote(self.workload.existing(Directory)[0])
        rng = random.Random(self.rng.random())  # The existing shards depend on timing.
        shards = self._shards()
        shard = rng.choice(shards)
        commands = [["transfer", shard["group"], "--to", rng.choice(self.cluster.nodes).id]]
        if shard["prefix"] != "/":
            commands += [["merge", shard["prefix"]]]
        if sum(not shard["names"] for shard in shards) < SHARDS_MAX:
            commands += 2 * [["split", directory]]
        self._start_shard_change(rng.choice(commands))

    def change_ranges(self):
        """Like `change_shards`, for the split or merge of a name range."""
        self._finish_shard_change()
        directory = self.admin.remote(self.rng.choice([(), *self.workload.list()]))
        rng = random.Random(self.rng.random())
        ranges = [shard for shard in self._shards() if shard["names"]]
        commands = [["merge", shard["prefix"], "--at", shard["names"]["start"]] for shard in ranges]
        commands += (RANGES_MAX - len(ranges)) * [["split", directory, "--at", rng.choice(BOUNDARIES)]]
        self._start_shard_change(rng.choice(commands))

    def _shards(self):
        return [shard for shard in self.cluster.json("shard", "ls") if shard["prefix"].startswith("/")]

    def _start_shard_change(self, command):
        print("shard", *command)
        self.shard_change = background(self.cluster.dfs, "shard", *command, status=None)

    def _finish_shard_change(self):
        if self.shard_change:
            result = self.shard_change.result()
            self.shard_change = None
            # It is `not_found` or `conflict` if the users have changed the directory meanwhile.
            assert result.returncode in (0, 3, 4), result
            kind = "range" if "--at" in result.args else "shard"
            self.succeeded[f"{result.args[2]}_{kind}"] += result.returncode == 0

    def exceed_quota(self):
        """Sets a limit of 0, which must reject growth in all shards below at once, but no rename there."""
        operation, unit, *args = self.rng.choice(
            [
                ("mkdir", "--entries", 0o777),
                ("create", "--entries", self.workload.content(), 0o666),
                ("create_object", "--bytes", self.workload.content()),
            ]
        )
        # A mount could keep the rejected content as a conflict copy.
        interfaces = [
            it for it in self._supporting(operation) if operation == "mkdir" or it not in self.mounts
        ]
        interface = self.rng.choice(interfaces)
        parent, _ = self.workload.existing(Directory, self._allows([interface], 0o7))
        top, path = parent[: self.rng.randint(0, len(parent))], (*parent, "extra")
        print(f"{interface}: {operation} {_brief(path)} with {unit} 0 on {_brief(top)}")
        self.cluster.dfs("quota", "set", self.admin.remote(top), unit, 0)
        outcome = _outcome(interface.call, operation, path, *args)
        assert _agrees(outcome, Rejected("quota_exceeded")), outcome
        if files := [*self._files(top)]:
            source = self.rng.choice(files)
            self.check(self.admin, "rename", source, path)
            self.check(self.admin, "rename", path, source)
        self.cluster.dfs("quota", "set", self.admin.remote(top), *HIGH_LIMITS)
        self.tree.lookup(ADMIN, top).has_quota = True
        self.succeeded["exceed_quota"] += 1

    def change_policy(self):
        """Changes the redundancy and the compression of a directory, which no read may show."""
        path, entry = self.workload.existing(Directory)
        directory = self.admin.remote(path)
        flags = self.rng.choice(POLICIES)
        entry.has_policy = bool(flags)
        print("policy set", directory, flags)
        self.cluster.dfs("policy", "set", "--reset", directory, *flags.split())

    def apply_policy(self):
        """Rewrites all files, which must keep their contents, attributes and histories."""
        print("policy apply")
        command = ["policy", "apply", "--compress", self.root]
        self.succeeded["apply_policy"] += self.cluster.json(*command)["rewritten"]
        again, files = self.cluster.json(*command), self._files().values()
        assert again["unchanged"] + again["skipped"] == len(files)
        assert again["skipped"] <= sum(file.is_locked() for file in files)

    def collect_garbage(self):
        """Purges the trash, and deletes the chunks that have been unused for a minute."""
        self._finish_shard_change()
        print("gc --now")
        self.cluster.dfs("gc", "--now")
        self.tree.purge_trash()

    # --- Comparisons of the whole tree ---

    def _files(self, top=()):
        entries = self.tree.lookup(ADMIN, top).walk(top)
        return {path: entry for path, entry in entries if isinstance(entry, File)}

    def _compare_find_and_du(self, top):
        files = self._files(top)
        expected = {
            self.admin.remote(path): (entry.owner, entry.mode, len(entry.data) if path in files else None)
            for path, entry in self.tree.lookup(ADMIN, top).walk(top)
            if path != top
        }
        found = {
            entry["path"]: (User(entry["owner"], entry["group"]), int(entry["mode"], 8), entry.get("size"))
            for entry in self.cluster.json("find", self.admin.remote(top))["entries"]
        }
        assert found == expected
        usage = self.cluster.json("du", self.admin.remote(top))
        assert usage["entries"] == len(expected)
        assert usage["bytes"] == sum(len(file.data) for file in files.values())

    def _compare_snapshot(self, top):
        """Compares the entries and contents of a snapshot with the model's tree of that moment."""
        print(f"compare {_brief(top)}")
        self._compare_find_and_du(top)
        for path, file in self._files(top).items():
            assert _brief(self.admin.read(path)) == _brief(file.data), path

    def _compare_quotas(self):
        expected = {user.name: usage_of(self.tree.root, user) for user in (ANN, BOB, EVE)}
        for path, entry in self.tree.root.walk():
            if isinstance(entry, Directory) and entry.has_quota:
                expected[self.admin.remote(path)] = usage_of(entry)

        def agrees(quota, current, entries, old):
            # How much an old version shares with the next depends on the interface that wrote that.
            versions_max = old if isinstance(self.tree, VersionedTree) else 0
            return (
                (quota["current_bytes"], quota["entries"]) == (current, entries)
                and quota["version_bytes"] <= versions_max
                and quota["bytes"] == current + quota["version_bytes"] + quota["upload_bytes"]
            )

        def has_converged():
            quotas = self.cluster.json("quota", "ls")["quotas"]
            print("quota ls ->", quotas)
            names = [it["path"] or it["user"] for it in quotas]
            return sorted(names) == sorted(expected) and all(
                agrees(quota, *expected[name]) for name, quota in zip(names, quotas, strict=True)
            )

        until(has_converged, f"the usage of the quotas is {expected}", interval=0.25)

    def compare_entries(self):
        """Compares `find`, `du`, the quotas, the bucket's keys and the snapshots' entries with the model."""
        self._finish_shard_change()
        snapshots = [path for path, _ in self.tree.root.all_snapshots()]
        listed = self.cluster.json("snapshot", "ls", "-r", self.root)["snapshots"]
        assert sorted(it["snapshot_path"] for it in listed) == sorted(map(self.admin.remote, snapshots))
        for top in [(), *snapshots]:
            self._compare_find_and_du(top)
        keys = [key for key in keys_of(self.cluster.s3(), self.bucket) if not key.endswith("/")]
        assert keys == sorted("/".join(path) for path in self._files())
        self._compare_quotas()

    def compare_contents(self):
        """Reads every version of every file and every snapshot, and runs `dfs fsck`."""
        self._finish_shard_change()
        for path, file in self.tree.root.histories():
            remote = self.admin.remote(path)
            stored = [
                self.cluster.api("GET", f"/v1/files{remote}?version={version['version']}").body
                for version in versions(self.cluster, remote)
                if version["kind"] == "file"
            ]
            expected = [version.data for version in file.versions() if version.data]
            assert list(map(_brief, stored)) == list(map(_brief, expected)), remote
        for path, _ in self.tree.root.all_snapshots():
            self._compare_snapshot(path)
        self.cluster.dfs("fsck")
