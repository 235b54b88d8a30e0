"""Chooses operations and their arguments. The choices depend only on the seed and on the model."""

from e2e.harness import random_bytes

from .tree import ADMIN, Directory, File
from .versioned_tree import YEARS

CHUNK_BYTES = 64 << 10
# All large contents are made of these chunks, so that files and users share them.
SHARED_CHUNKS = [bytes(CHUNK_BYTES), *(random_bytes(CHUNK_BYTES, seed) for seed in range(5))]

# Few names, so that operations collide. A name is always a file or always a directory.
FILE_NAMES = ["f1", "f2", "f3", "f4"]
DIRECTORY_NAMES = ["d1", "d2", "d3"]
SNAPSHOT_NAMES = ["s1", "s2", "s3"]
# Bounds the time of a comparison, and the shards that cannot be merged.
SNAPSHOTS_MAX = 6
# The owner always has access, because a mount lets an owner write whatever the mode says.
FILE_MODES = [0o666, 0o666, 0o666, 0o664, 0o644, 0o660, 0o600]
DIRECTORY_MODES = [0o777, 0o777, 0o777, 0o777, 0o1777, 0o775, 0o770, 0o711, 0o700]

WEIGHTS = {
    "read": 6,
    "read_range": 3,
    "read_previous": 3,
    "list": 4,
    "find": 6,
    "create": 10,
    "create_object": 4,
    "create_batch": 2,
    "overwrite": 8,
    "append": 5,
    "write_at": 5,
    "truncate": 2,
    "copy": 3,
    "restore_previous": 2,
    "delete_version": 5,
    "mkdir": 5,
    "chmod": 5,
    "remove": 5,
    "remove_tree": 1,
    "rmdir": 2,
    "undelete": 4,
    "rename": 8,
    "rename_over": 3,
    "exchange": 3,
    "create_snapshot": 5,
    "remove_snapshot": 3,
}
VERSIONING_WEIGHTS = {"read_version": 8, "delete_object": 6, "erase": 12, "purge": 4, "purge_tree": 1}
LOCK_WEIGHTS = {"retain": 12, "hold": 5, "release": 6}


class NoCandidate(Exception):
    """The tree has no entry to which the operation applies."""


def _is_within(path, ancestor):
    return path[: len(ancestor)] == ancestor


class Workload:
    """Each method that is named in `WEIGHTS` returns the arguments for that operation."""

    def __init__(self, tree, rng):
        self.tree = tree
        self.rng = rng

    def choose(self, candidates):
        if not candidates:
            raise NoCandidate
        return self.rng.choice(candidates)

    def existing(self, kind, accepts=lambda path, entry: True):
        """Returns the path and entry of a `File` or `Directory` other than the root."""
        entries = self.tree.root.walk()
        return self.choose([(p, e) for p, e in entries if p and isinstance(e, kind) and accepts(p, e)])

    def _file(self):
        return self.existing(File)[0]

    def _name(self, kind):
        """Returns a path in an existing directory. It may be free or taken."""
        parents = [path for path, entry in self.tree.root.walk() if isinstance(entry, Directory)]
        return (*self.choose(parents), self.choose(FILE_NAMES if kind is File else DIRECTORY_NAMES))

    def _kind(self):
        return self.choose([File, Directory])

    def content(self):
        """Returns new bytes that are stored inline, embedded in the request, or uploaded in chunks."""
        # The largest size can be erasure coded.
        [count] = self.rng.choices([0, 1, 5, 17], [10, 5, 3, 2])
        chunks = self.rng.choices(SHARED_CHUNKS, k=count)
        return b"".join(chunks) + self.rng.randbytes(self.rng.randrange(8, 3000))

    def read(self):
        return [self._name(File)]

    def read_range(self):
        path, file = self.existing(File)
        offset = self.rng.randrange(len(file.data))
        return [path, offset, self.rng.randint(1, len(file.data) - offset)]

    def read_previous(self):
        return [self.existing(File, lambda _, file: file.history)[0]]

    restore_previous = delete_version = read_previous

    def list(self):
        return [self._name(File)[:-1]]

    def find(self):
        _, file = self.existing(File)
        conditions = [
            ("name", self.choose(["f*", "d*", "?[12]", *FILE_NAMES])),
            ("owner", file.owner.name),
            ("kind", self.choose(["file", "dir"])),
            ("size", f"+{len(file.data) - self.choose([0, 1])}"),
        ]
        return [self.choose([(), *self.list()]), dict(self.rng.sample(conditions, self.rng.randrange(3)))]

    def create(self):
        return [self._name(File), self.content(), self.choose(FILE_MODES)]

    def create_object(self):
        return [self._name(File), self.content()]

    def create_batch(self):
        return [sorted({self._name(File), self._name(File)}), self.content()]

    def overwrite(self):
        return [self._file(), self.content()]

    append = overwrite

    def write_at(self):
        path, file = self.existing(File)
        return [path, self.rng.randrange(len(file.data) + 5000), self.content()]

    def truncate(self):
        path, file = self.existing(File, lambda _, file: len(file.data) > 1)
        change = self.rng.randrange(1, len(file.data))
        return [path, len(file.data) + self.choose([change, -change])]

    def copy(self):
        return self._move(File)

    def mkdir(self):
        return [self._name(Directory), self.choose(DIRECTORY_MODES)]

    def chmod(self):
        kind = self._kind()
        path, entry = self.existing(kind)
        modes = FILE_MODES if kind is File else DIRECTORY_MODES
        return [path, self.choose([mode for mode in modes if mode != entry.mode])]

    def remove(self):
        return [self._file()]

    def rmdir(self):
        is_empty = self.choose([True, True, False])
        return [self.existing(Directory, lambda _, entry: is_empty == (not entry.entries))[0]]

    def remove_tree(self):
        return [self.existing(Directory)[0]]

    def undelete(self):
        directories = [(p, e) for p, e in self.tree.root.walk() if isinstance(e, Directory)]
        return [self.choose([(*path, row[0]) for path, entry in directories for row in entry.trash])]

    def rename(self):
        return self._move(self._kind())

    def rename_over(self):
        return self._pair(File)

    def exchange(self):
        return self._pair(self._kind())

    def create_snapshot(self):
        if len([*self.tree.root.all_snapshots()]) >= SNAPSHOTS_MAX:
            raise NoCandidate
        return [self.choose([(), self.existing(Directory)[0]]), self.choose(SNAPSHOT_NAMES)]

    def remove_snapshot(self):
        path, _ = self.choose([*self.tree.root.all_snapshots()])
        return [path[:-2], path[-1]]

    def snapshot_read(self):
        """Returns an operation that reads from a snapshot, followed by its arguments."""
        top, root = self.choose([*self.tree.root.all_snapshots()])
        live = dict(self.tree.root.walk())
        # Whether the present mode of a directory that has moved counts, depends on the shards.
        uncertain = [
            (*top, *path)
            for path, it in root.walk()
            if isinstance(it, Directory)
            and it.original.mode != it.mode
            and live.get((*top[:-2], *path)) is not it.original
        ]
        path, entry = self.choose(
            [(path, it) for path, it in root.walk(top) if all(path[: len(dir)] != dir for dir in uncertain)]
        )
        if isinstance(entry, File):
            return self.choose([["read", path], ["copy", path, self._name(File)]])
        return self.choose([["list", path], ["read", (*path, self.choose(FILE_NAMES))]])

    def _move(self, kind):
        return self._unrelated(self.existing(kind)[0], self._name(kind))

    def _pair(self, kind):
        return self._unrelated(self.existing(kind)[0], self.existing(kind)[0])

    def _unrelated(self, first, second):
        if _is_within(first, second) or _is_within(second, first):
            raise NoCandidate
        return [first, second]


class VersionedWorkload(Workload):
    def version(self, accepts=lambda version: True):
        """Returns the path and age of a version or delete marker."""
        names = self.tree.root.histories()
        return self.choose([[p, age] for p, f in names for age, it in enumerate(f.versions()) if accepts(it)])

    def read_version(self):
        return self.version(lambda version: version.data)

    hold = read_version

    def restore_previous(self):
        return [self.existing(File, lambda _, file: file.history and file.history[-1].data)[0]]

    def delete_object(self):
        return [self.choose([self._file(), self._name(File)])]

    def remove_tree(self):
        """Avoids snapshots, at which the removal would stop halfway."""
        return [self.existing(Directory, lambda _, entry: not any(entry.all_snapshots()))[0]]

    def undelete(self):
        if self.rng.random() < 0.2:
            return super().undelete()
        return [self.choose([path for path, latest in self.tree.root.histories() if not latest.data])]

    def rename(self):
        """Avoids the names of hidden directories, which the root of a shard cannot take."""
        source, target = super().rename()
        if target[-1] in self.tree.lookup(ADMIN, target[:-1]).hidden:
            raise NoCandidate
        return [source, target]

    def erase(self):
        return [*self.version(), self.choose([False, True])]

    def purge(self):
        return self.version()[:1]

    purge_tree = Workload.remove_tree

    def retain(self):
        return [*self.read_version(), *self.retention()]

    def retention(self):
        """Returns a mode, a year, and whether to bypass governance mode."""
        return [*map(self.choose, [["governance", "governance", "compliance"], YEARS, [False, True]])]

    def release(self):
        return self.version(lambda version: version.is_held)
