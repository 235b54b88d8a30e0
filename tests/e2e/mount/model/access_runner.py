"""Checks two properties in buckets with random modes, ACLs, policies and lifecycle rules.

1. An action has the verdict of `access_rules` through every interface, and in `dfs access`.
2. Whatever a user then tries, that user reads no content and erases no version that was denied at first.
   The user owns none of these entries, and so may change none of the rules.
"""

import collections
import contextlib
import itertools
import random

import dfs
from botocore import UNSIGNED

from e2e.harness import until

from .access_rules import POLICY_ACTIONS, Permissions, Rules, Statement
from .interfaces import S3, Cli, Fuse, Http, Interface
from .runner import ANN, BOB, EVE
from .tree import ADMIN, Rejected, User

KIM = User("kim", "staff")
OWNERS = [ANN, ANN, KIM]
VISITORS = [BOB, EVE]
DIRECTORIES = [(), ("a",), ("a", "c"), ("b",), ("tmp",)]
PATTERNS = ["*", "a/*", "a/c/*", "b/*", "tmp/*"]
ACL_TAGS = ["user:ann", "user:bob", "user:eve", "group:staff", "group:others"]
# The method of an interface that takes each action, with its arguments after the path.
OPERATIONS = {
    "list": ["list"],
    "read": ["read"],
    "read-version": ["read_version", 1],
    "create": ["create", b"n", 0o644],
    "write": ["overwrite", b"w"],
    "delete": ["remove"],
    "erase": ["erase", 1, False],
}


class BucketsS3(S3):
    """Takes the bucket from each path."""

    def _send(self, method, path, **fields):
        return self._call(method, Bucket=path[0], Key="/".join(path[1:]), **fields)

    def _send_on_version(self, method, path, age, **fields):
        return self._send(method, path, VersionId=self._version(path, age)["etag"], **fields)

    def list(self, path):
        self._call("list_objects_v2", Bucket=path[0], Prefix="/".join((*path[1:], "")), Delimiter="/")

    def create(self, path, data, _mode):
        self.create_object(path, data)

    def rename(self, source, target):
        self._send("rename_object", target, RenameSource="/".join(source))

    def copy(self, source, target):
        self._send("copy_object", target, CopySource="/".join(source))

    def publish(self, path):
        self._send("put_object_acl", path, ACL="public-read")


class Python(Interface):
    def __init__(self, cluster, user, identity):
        super().__init__(cluster, None, user)
        self.client = dfs.Client(identity=identity)

    def call(self, operation, *args):
        try:
            return super().call(operation, *args)
        except dfs.Error as error:
            raise Rejected(error.code) from error

    def list(self, path):
        self.client.ls(self.remote(path))

    def read(self, path):
        return self.client.read(self.remote(path))

    def read_version(self, path, age):
        return self.client.read(self.remote(path), version=self._version(path, age)["version"])

    def create(self, path, data, mode):
        self.client.write(self.remote(path), data, mode=mode)

    def overwrite(self, path, data):
        self.client.write(self.remote(path), data, overwrite=True)

    def remove(self, path):
        self.client.remove(self.remote(path))


class AccessRunner:
    """Needs a cluster of its own. It prints each step, which pytest shows on failure."""

    def __init__(self, cluster, new_mount, seed):
        self.cluster = cluster
        self.rng = random.Random(seed)
        self.numbers = itertools.count()
        self.verdicts = collections.Counter()  # By the result of `Rules.verdict`.
        self.succeeded = collections.Counter()  # By the attacker's operation.
        self.rules = None
        self.admin = Http(cluster, None, ADMIN, cluster.admin_key, 0)
        self.keys = {ADMIN: cluster.admin_key}
        for user in [ANN, KIM, *VISITORS]:
            cluster.dfs("user", "add", user.name, "--group", user.group)
            self.keys[user] = cluster.key("--user", user.name)
        cluster.dfs("config", "set", "--yes", "lifecycle_day", "1s")
        cluster.bucket()

        anonymous = BucketsS3(cluster, None, User("anonymous", ""), None, 2)
        anonymous.client = cluster.s3(2, signature_version=UNSIGNED)
        self.interfaces = {None: [anonymous]}
        for user, flags in [(BOB, []), (EVE, ["--strict"])]:
            identity = cluster.login(user.name)[1]
            self.interfaces[user] = [
                Http(cluster, None, user, self.keys[user], 0),
                BucketsS3(cluster, None, user, self.keys[user], 1),
                Cli(cluster, None, user, identity),
                Python(cluster, user, identity),
                Fuse(cluster, None, user, new_mount(*flags, cluster=cluster, remote="/s3", user=user.name)),
            ]

    def run_episode(self):
        self._make_bucket()
        for action in OPERATIONS:
            self._compare_verdicts(self.rng.choice([*VISITORS, *VISITORS, None]), action)
        self._attack(self.rng.choice(VISITORS))

    # --- Random buckets ---

    def _make_bucket(self):
        rng = self.rng
        bucket = self.cluster.bucket(self.keys[ANN])
        statements = [self._statement() for _ in range(rng.randint(4, 16))]
        self.rules = Rules(bucket, rng.choice([ANN, ANN, ADMIN]), statements)
        print(self.rules)
        self.cluster.dfs("policy", "set", f"/s3/{bucket}", "--versioning", "enabled")
        for names in DIRECTORIES:
            if names:
                self.admin.mkdir((bucket, *names), 0o700)
            mode = rng.choice([0o700, 0o755, 0o770, 0o777, 0o777, 0o1777])
            # Without search permission, only some interfaces could list the names.
            self._set_permissions((bucket, *names), rng.choice(OWNERS) if names else ANN, mode, [1, 3, 5, 7])
        if rng.random() < 0.5:
            self.cluster.dfs("shard", "split", self.admin.remote(self._directory()))
        self._set_policy(self.rules)

    def _statement(self):
        rng = self.rng
        effect = rng.choice(["Allow", "Allow", "Deny"])
        users = rng.sample(VISITORS, rng.randint(effect == "Deny", 2))
        return Statement(effect, users, rng.choice([*POLICY_ACTIONS.values()]), rng.choice(PATTERNS))

    def _set_policy(self, rules):
        s3 = self.cluster.s3(key=self.keys[rules.author])
        s3.put_bucket_policy(Bucket=rules.bucket, Policy=rules.policy())

    def _set_permissions(self, path, owner, mode, rights):
        permissions = self.rules.entries[path] = Permissions(owner, mode)
        self.cluster.dfs("chown", f"{owner.name}:{owner.group}", self.admin.remote(path))
        self.admin.chmod(path, mode)
        if self.rng.random() < 0.4:
            permissions.named = {tag: self.rng.choice([0, *rights]) for tag in self.rng.sample(ACL_TAGS, 2)}
            permissions.mask = self.rng.choice(rights[-2:])
            self.cluster.dfs("acl", "set", permissions.acl(), self.admin.remote(path))
        print(path, permissions)

    def _directory(self):
        return (self.rules.bucket, *self.rng.choice(DIRECTORIES))

    def _free_name(self, directory):
        return (*directory, f"f{next(self.numbers)}")

    def _make_file(self, directory):
        """Returns the path of a new file with two versions."""
        path = self._free_name(directory)
        self.admin.create(path, _secret(path, 1), 0o600)
        self._set_permissions(
            path, self.rng.choice(OWNERS), self.rng.choice([0o600, 0o644, 0o660]), [2, 4, 6]
        )
        self.admin.overwrite(path, _secret(path, 0))
        return path

    # --- One verdict ---

    def _compare_verdicts(self, user, action):
        make_path = {"list": tuple, "create": self._free_name}.get(action, self._make_file)
        path = make_path(self._directory())
        is_allowed, _ = verdict = self.rules.verdict(user, action, path)
        print(user, action, path, verdict)
        self.verdicts[verdict] += 1
        who = ["--user", user.name] if user else ["--anonymous"]
        report = self.cluster.json("access", *who, self.admin.remote(path))
        assert [it["allowed"] for it in report["actions"] if it["action"] == action] == [is_allowed], report

        operation, *args = OPERATIONS[action]
        for interface in self._supporting(user, operation):
            try:
                interface.call(operation, path, *args)
            except Rejected as rejected:
                assert (is_allowed, rejected.args) == (False, ("denied",)), interface
                continue
            assert is_allowed, interface
            if action == "create":
                path = self._free_name(path[:-1])
            elif action == "delete":
                self.admin.undelete(path)
            elif action == "erase":
                self.admin.overwrite(path, b"again")

    def _supporting(self, user, operation):
        return [it for it in self.interfaces[user] if hasattr(it, operation)]

    # --- No way around a denial ---

    def _attack(self, user):
        rules = self.rules
        directories = [(rules.bucket, *names) for names in DIRECTORIES]
        files = [self._make_file(directory) for directory in 2 * directories]
        expiring = self.rng.choice(["b", "tmp"])
        unreadable = {
            _secret(path, age)
            for path in files
            for age, action in enumerate(["read", "read-version"])
            if not any(rules.verdict(it, action, path)[0] for it in (user, None))
        }
        # The user may read a current version once it has become an old one.
        unreadable -= {
            _secret(path, 0)
            for path in files
            if any(rules.verdict(it, "read-version", path)[0] for it in (user, None))
        }
        protected = [it for it in files if it[1] != expiring and not rules.verdict(user, "erase", it)[0]]

        own = self.cluster.bucket(self.keys[user])
        self._set_policy(Rules(own, user, [Statement("Allow", [], "Get*", "*")]))
        self._set_lifecycle(own, user, "")
        self._set_lifecycle(rules.bucket, rules.author, f"{expiring}/")
        directories.append((own,))
        for _ in range(60):
            self._try_something(user, directories, files)

        for path in files:
            assert not unreadable & self._contents(path, self.interfaces[user][0]), path
            assert not unreadable & self._contents(path, self.interfaces[None][0]), path
        self._finish_lifecycle(own, rules.bucket)
        kept = set().union(*(self._contents(path, self.admin) for path in files))
        assert {_secret(path, age) for path in protected for age in (0, 1)} <= kept

    def _try_something(self, user, directories, files):
        """Runs one operation, and adds the paths at which it may have left something to the lists."""
        rng = self.rng
        file = rng.choice(files)
        directory = rng.choice([it for it in directories if len(it) > 1])
        target = self._free_name(rng.choice(directories))
        operation, *args = rng.choice(
            [
                *5 * [("rename", file, target)],
                *2 * [("rename", directory, target)],
                ("exchange", file, rng.choice(files)),
                ("copy", file, target),
                ("mkdir", target, 0o777),
                ("chmod", rng.choice([file, directory]), 0o777),
                ("overwrite", file, b"mine"),
                ("append", file, b" more"),
                ("erase", file, rng.randrange(2), False),
                *[(it, file) for it in ["remove", "purge", "undelete", "restore_previous", "publish"]],
                *[(it, directory) for it in ["remove_tree", "purge_tree"]],
            ]
        )
        interface = rng.choice(self._supporting(user, operation))
        if operation in ("erase", "restore_previous", "overwrite") and self._count_versions(file) < 2:
            return
        try:
            interface.call(operation, *args)
        except Rejected:
            return
        print(interface, operation, args)
        self.succeeded[operation] += 1
        if operation == "mkdir":
            directories.append(target)
        elif operation in ("rename", "copy"):
            depth = len(args[0])
            for paths in (directories, files):
                paths += [(*target, *it[depth:]) for it in paths if it[:depth] == args[0]]

    def _count_versions(self, path):
        with contextlib.suppress(Rejected):
            return len(self.admin.list_versions(path))
        return 0

    def _contents(self, path, interface):
        """Returns the first word of each version that the interface can read."""
        found = set()
        reads = [("read_version", path, age) for age in range(self._count_versions(path))]
        for read in [("read", path), *reads]:
            # A scheduled run may erase versions meanwhile.
            with contextlib.suppress(Rejected, IndexError):
                found.update(interface.call(*read).split()[:1])
        return found

    def _set_lifecycle(self, bucket, author, prefix):
        rule = {
            "Status": "Enabled",
            "Filter": {"Prefix": prefix},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
        }
        s3 = self.cluster.s3(key=self.keys[author])
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})

    def _finish_lifecycle(self, own, other):
        """Runs the rules of both buckets once all old versions are due, as one in `own` shows."""
        control = self._free_name((own,))
        self.cluster.dfs("policy", "set", f"/s3/{own}", "--versioning", "enabled")
        self.admin.create(control, b"old", 0o666)
        self.admin.overwrite(control, b"new")

        def is_due():
            self.cluster.dfs("lifecycle", "run", own, status=None)
            return self._count_versions(control) == 1

        until(is_due, "the last old version expires", interval=0.3)
        # A directory that the author may not read is reported.
        assert self.cluster.dfs("lifecycle", "run", other, status=None).returncode in (0, 10)
        for bucket in (own, other):
            self.cluster.s3().delete_bucket_lifecycle(Bucket=bucket)


def _secret(path, age):
    return f"secret-{path[-1]}-{age}".encode()
