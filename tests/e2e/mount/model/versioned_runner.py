"""Continues a run after the bucket has got versioning, with the files, shards and snapshots that it has."""

from e2e.harness import until

from .interfaces import S3
from .runner import ANN, Runner
from .tree import ADMIN, File
from .versioned_tree import VersionedTree
from .workload import FILE_NAMES, LOCK_WEIGHTS, VERSIONING_WEIGHTS, VersionedWorkload

# The flags of `dfs policy set`.
STATES = {
    "enabled": "--versioning enabled",
    "suspended": "--versioning suspended",
    "locked": "--object-lock",
    "retained": "--object-lock --retain-for 30d --retention-mode governance",
}
SCENARIO_WEIGHTS = {"attack": 4, "roll_back": 1, "expire_objects": 1, "move_out_and_in": 2}
# A default retention makes the mounts read-only, at a time that depends on their caches. It would
# also keep the file of a race.
NOT_WHILE_RETAINED = ["write_at", "truncate", "share_by_fsync", "race_to_create", "race_to_overwrite"]


class VersionedRunner(Runner):
    """Behaves like `Runner` until the first `set_versioning`."""

    state = None

    def set_versioning(self, state):
        print("versioning:", state)
        if self.state:
            self._compare_versions()
        else:
            # The owner of the tree has rights of its own.
            self.cluster.dfs("chown", f"{ANN.name}:{ANN.group}", self.root)
            self.tree.root.owner = ANN
        self.cluster.dfs("policy", "set", "--yes", self.root, *STATES[state].split())
        self.state = state
        self.tree = VersionedTree(self.tree.root, state)
        self.workload = VersionedWorkload(self.tree, self.rng)
        self.weights |= VERSIONING_WEIGHTS | SCENARIO_WEIGHTS | {"read_previous": 0, "delete_version": 0}
        if state == "locked":
            self.weights |= LOCK_WEIGHTS
        if state == "retained":
            self.weights |= dict.fromkeys(NOT_WHILE_RETAINED, 0)

    def _supporting(self, operation):
        interfaces = super()._supporting(operation)
        if self.state and operation == "remove":  # S3 has `delete_object` instead.
            interfaces = [it for it in interfaces if not isinstance(it, S3)]
        if self.state == "retained" and operation not in ("read", "read_range", "list"):
            interfaces = [it for it in interfaces if it not in self.mounts]
        return interfaces

    def _run_operation(self, operation, *args):
        if self.state and operation in ("rmdir", "remove_tree"):
            self._find_unmergeable(args[0])
        super()._run_operation(operation, *args)

    def _find_unmergeable(self, top):
        """Merges the shards at and below a directory, as their removal would, and notes those that stay."""
        self._finish_shard_change()
        prefixes = {shard["prefix"] for shard in self._shards()}
        self.tree.unmergeable = {
            path
            for path, _ in reversed([*self.tree.lookup(ADMIN, top).walk(top)])
            if self.admin.remote(path) in prefixes
            and self.cluster.dfs("shard", "merge", self.admin.remote(path), status=None).returncode
        }

    def _read_back(self, path):
        super()._read_back(path)
        if self.state and path and path[-1] in FILE_NAMES:
            self._run_operation("list_versions", path)
            self._compare_s3_versions(path)

    # --- Scenarios ---

    def attack(self):
        """Tries each way to get rid of one locked version. Only a permitted bypass may succeed."""
        path, age = self.workload.version(File.is_locked)
        print("rm -r and mv of the bucket")
        self.cluster.dfs("mv", self.root, "/outside", status=5)
        removal = self.cluster.dfs("--json", "rm", "-r", self.root, status=None)
        has_snapshots = any(self.tree.root.all_snapshots())
        assert b'"retained"' in removal.stderr or (has_snapshots and b'"not_empty"' in removal.stderr), (
            removal
        )
        if live := [it for it, _ in self.tree.root.walk() if it and it == path[:-1][: len(it)]]:
            above = self.rng.choice(live)
            self._run_operation("rename", above, ("moved",))
            self._run_operation("purge_tree", above)
        self.check(self.admin, "rename", path, ("moved",))
        self.check(self.admin, "purge", path)
        self.check(self.admin, "erase", path, age, False)
        self._run_operation("retain", path, age, *self.workload.retention())
        self._run_operation("erase", path, age, True)
        self.succeeded["attack"] += 1

    def roll_back(self):
        """Rolls back one write, whose version is locked if it can be. That is a write or a removal."""
        path, data = self.workload.create_object()
        before = self._files().get(path)
        undo = ["overwrite", before.data] if before else ["remove"]
        self.admin.create_snapshot((), "undo")
        self.check(self.admin, *(["overwrite", path, data] if before else ["create", path, data, 0o666]))
        if "hold" in self.weights:
            self.check(self.admin, "hold", path, 0)
        print("snapshot rollback")
        self.cluster.dfs("snapshot", "rollback", "--yes", self.root, "undo")
        getattr(self.tree, undo[0])(ADMIN, path, *undo[1:])
        for snapshot in self.cluster.json("snapshot", "ls", self.root)["snapshots"]:
            if snapshot["name"] not in self.tree.root.snapshots:
                self.admin.remove_snapshot((), snapshot["name"])
        self._read_back(path)
        self.succeeded["roll_back"] += 1

    def move_out_and_in(self):
        """Moves a file across the boundary of the tree, which its versions must not cross."""
        path, file = self.workload.existing(File, lambda _, it: not any(map(File.is_locked, it.versions())))
        print("move_out_and_in", self.admin.remote(path))
        self.cluster.dfs("mv", self.admin.remote(path), "/outside")
        self.cluster.dfs("mv", "/outside", self.admin.remote(path))
        self.tree.remove(ADMIN, path)
        self.tree.create(ADMIN, path, file.data, file.mode, file.owner)
        self._read_back(path)
        self.succeeded["move_out_and_in"] += 1

    def _set_lifecycle_rule(self, **rule):
        print("lifecycle rule", rule)
        rules = {"Rules": [{"ID": "model", "Status": "Enabled", **rule}]}
        self.cluster.s3().put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration=rules)

    def expire_objects(self):
        """Lets a lifecycle run delete the largest files."""
        size = max(len(self.workload.existing(File)[1].data) for _ in range(5))
        self._set_lifecycle_rule(
            Filter={"ObjectSizeGreaterThan": size - 1}, Expiration={"Date": "2020-01-01"}
        )
        self.cluster.dfs("lifecycle", "run", self.bucket)
        self.cluster.s3().delete_bucket_lifecycle(Bucket=self.bucket)
        for path, file in self._files().items():
            if len(file.data) >= size:
                self.tree.delete_object(ADMIN, path)
        self._compare_s3_versions()
        self.succeeded["expire_objects"] += 1

    def expire_old_versions(self):
        """Leaves only the latest and the locked versions. Call it last, because it starts the schedule."""
        for path, _ in [*self.tree.root.histories()]:
            self.tree.delete_object(ADMIN, path)  # So that the rule applies to every locked version.
            self.admin_s3.delete_object(path)
        for _, latest in self.tree.root.histories():
            latest.history = [*filter(File.is_locked, latest.history)]
        locked = sum(len(latest.history) for _, latest in self.tree.root.histories())
        self.cluster.dfs("config", "set", "--yes", "lifecycle_day", "1s")
        self._set_lifecycle_rule(Filter={}, NoncurrentVersionExpiration={"NoncurrentDays": 1})

        def has_expired():
            report = self.cluster.json("lifecycle", "run", self.bucket)
            return report["retained"] == locked and self._s3_versions() == self._expected_s3_versions()

        until(has_expired, "exactly the unlocked old versions expire", interval=0.5)
        self._compare_versions()

    def restart_node(self):
        self._finish_shard_change()
        node = self.rng.choice(self.cluster.nodes)
        print("kill and start node", node.index)
        node.kill()
        node.start()
        self.cluster.wait_until_healthy()

    # --- Comparisons ---

    def _s3_versions(self, prefix=()):
        return [
            (it["Key"], int(it.get("Size", 0)), it["IsLatest"] == "true", it["VersionId"] == "null")
            for it in self.admin_s3.all_versions(prefix)
            if not it["Key"].endswith("/")
        ]

    def _expected_s3_versions(self, prefix=()):
        return [
            ("/".join(path), len(it.data or b""), it is latest, it.is_null)
            for path, latest in sorted(self.tree.root.histories())
            if path[: len(prefix)] == prefix
            for it in latest.versions()
        ]

    def _compare_s3_versions(self, prefix=()):
        actual, expected = self._s3_versions(prefix), self._expected_s3_versions(prefix)
        assert actual == expected, f"S3 lists {actual}, not {expected}"

    def _compare_versions(self):
        for path, _ in self.tree.root.histories():
            self.check(self.admin, "list_versions", path)
        self._compare_s3_versions()

    def compare_entries(self):
        super().compare_entries()
        if self.state:
            self._compare_versions()
