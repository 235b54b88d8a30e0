"""The reference model: a tree in memory, with the rules of docs/design/security/permissions.md.

It knows nothing of shards, chunks or caches, because no result may depend on them. A path is a
tuple of names below the root. An operation either raises `Rejected` and changes nothing, or succeeds.
"""

from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

READ, WRITE, SEARCH = 0o4, 0o2, 0o1
STICKY = 0o1000
SNAPSHOTS = ".snap"


class Rejected(Exception):
    """`args` are error codes. The model lists all that apply, and dfs may return any of them."""


@dataclass(frozen=True)
class User:
    name: str
    group: str


ADMIN = User("admin", "admin")


@dataclass(eq=False)
class Entry:
    owner: User
    mode: int

    def allows(self, user, access):
        shift = 6 if user == self.owner else 3 if user.group == self.owner.group else 0
        return user == ADMIN or (self.mode >> shift) & access == access

    def is_owned_by(self, user):
        return user in (ADMIN, self.owner)


@dataclass(eq=False)
class File(Entry):
    """One version. The latest of a name holds the others."""

    data: bytes  # None for a delete marker.
    author: User = None
    history: list = field(default_factory=list)  # The old versions, oldest first.
    id: object = field(default_factory=object)  # A file that is created after a marker has a new one.
    is_null: bool = True  # Whether S3 calls it `null`.
    closed_dirs: tuple = ()  # The ancestors that some user could not search when it was replaced.
    is_held_by_admin: bool = False
    retention: tuple = None  # The mode and the year of its end.
    is_held: bool = False

    def was_reachable_by(self, user):
        return self.is_owned_by(user) or self.passes_closed_dirs(user)

    def passes_closed_dirs(self, user):
        return all(
            owner == user or Entry(owner, mode).allows(user, SEARCH) for owner, mode in self.closed_dirs
        )

    def is_locked(self):
        return bool(self.retention) or self.is_held

    def versions(self):
        """Returns them newest first, so that the index is the age."""
        return [self, *reversed(self.history)]

    def frozen(self):
        return File(self.owner, self.mode, self.data)


@dataclass(eq=False)
class Directory(Entry):
    entries: dict = field(default_factory=dict)
    trash: list = field(default_factory=list)  # (name, entry, user who removed it), oldest first.
    snapshots: dict = field(default_factory=dict)  # `Snapshot` by name, oldest first.
    markers: dict = field(default_factory=dict)  # The latest version of each removed name, with versioning.
    hidden: dict = field(default_factory=dict)  # The directories that were removed with markers below them.
    has_quota: bool = False
    has_policy: bool = False
    original: "Directory" = None  # In a snapshot: the directory that it was taken of.

    def allows(self, user, access):
        now = self.original and Entry(self.original.owner, self.original.mode | 0o700)
        return super().allows(user, access) and (not now or now.allows(user, access))

    def frozen(self):
        """Returns a copy without old versions, trash and snapshots."""
        entries = {name: entry.frozen() for name, entry in self.entries.items()}
        return Directory(self.owner, self.mode, entries, original=self)

    def all_snapshots(self):
        """Yields the path and root of each snapshot of this directory and of those below it."""
        for path, entry in self.walk():
            if isinstance(entry, Directory):
                for name, snapshot in entry.snapshots.items():
                    yield (*path, SNAPSHOTS, name), snapshot.root

    def walk(self, path=(), with_hidden=False):
        """Yields the path and entry of this directory and of everything below it."""
        yield path, self
        for name, entry in sorted(self.children(with_hidden).items()):
            if isinstance(entry, Directory):
                yield from entry.walk((*path, name), with_hidden)
            else:
                yield (*path, name), entry

    def children(self, with_hidden):
        return self.entries | self.hidden if with_hidden else self.entries

    def histories(self):
        """Yields the path and latest version of each file below, also of those with a delete marker."""
        for path, entry in self.walk(with_hidden=True):
            if isinstance(entry, File):
                yield path, entry
            else:
                yield from (((*path, name), marker) for name, marker in sorted(entry.markers.items()))

    def may_purge(self, user, entry):
        return self.is_owned_by(user) or entry.is_owned_by(user)

    def may_remove(self, user, entry):
        return self.allows(user, WRITE) and (not self.mode & STICKY or self.may_purge(user, entry))

    def move_to_trash(self, user, name):
        self.trash.append((name, self.entries.pop(name), user))


@dataclass
class Snapshot:
    author: User
    root: Directory


def reject_if(**conditions):
    if codes := [code for code, applies in conditions.items() if applies]:
        raise Rejected(*codes)


def check_all(*checks):
    """Returns the results of the functions, or raises the codes of all that are rejected."""
    results = []
    codes = []
    for check in checks:
        try:
            results.append(check())
        except Rejected as rejected:
            codes += rejected.args
    if codes:
        raise Rejected(*codes)
    return results


def _matches(name, entry, conditions):
    is_file = isinstance(entry, File)
    return (
        fnmatchcase(name, conditions.get("name", "*"))
        and conditions.get("owner") in (None, entry.owner.name)
        and conditions.get("kind") in (None, "file" if is_file else "dir")
        and ("size" not in conditions or (is_file and len(entry.data) > int(conditions["size"])))
    )


def usage_of(top, owner=None):
    """Returns the current bytes, the entries, and the sizes of the old versions below a directory.

    With `owner`, returns those of that user, for whom the directory counts too.
    """
    files = [file for _, file in top.histories()]
    entries = top.walk(with_hidden=True)
    directories = [it for path, it in entries if isinstance(it, Directory) and (path or owner)]

    def owned(entries):
        return [it for it in entries if owner in (None, it.owner)]

    def size(versions):
        return sum(len(it.data or b"") for it in owned(versions))

    return size(files), len(owned(files + directories)), size(old for it in files for old in it.history)


class Tree:
    def __init__(self):
        self.root = Directory(ADMIN, 0o777)

    def _closed_dirs(self, path):
        ancestors = [self.lookup(ADMIN, path[:depth], with_hidden=True) for depth in range(len(path))]
        return tuple((it.owner, it.mode) for it in ancestors if it.mode & 0o011 != 0o011)

    def _check_reinstatement(self, user, path, version, mode):
        """Rejects a version that the user may not read, if it would leave a closed directory behind."""
        may_read = Entry(version.owner, mode).allows(user, READ) and version.was_reachable_by(user)
        reject_if(denied=not may_read and not set(version.closed_dirs) <= set(self._closed_dirs(path)))

    def lookup(self, user, path, access=0, with_hidden=False):
        entry = self.root
        for name in path:
            reject_if(denied=not entry.allows(user, SEARCH))
            if name == SNAPSHOTS:
                roots = {name: snapshot.root for name, snapshot in entry.snapshots.items()}
                entry = Directory(entry.owner, entry.mode, roots)
                continue
            reject_if(not_found=name not in entry.children(with_hidden))
            entry = entry.children(with_hidden)[name]
        reject_if(denied=not entry.allows(user, access))
        return entry

    def _parent_to_create(self, user, path, with_hidden=False):
        parent = self.lookup(user, path[:-1], SEARCH, with_hidden)
        reject_if(exists=path[-1] in parent.entries, denied=not parent.allows(user, WRITE))
        return parent

    def _parent_to_remove(self, user, path):
        parent = self.lookup(user, path[:-1], SEARCH)
        entry = parent.entries.get(path[-1])
        reject_if(not_found=not entry, denied=not parent.may_remove(user, entry or parent))
        if isinstance(entry, Directory) and user != ADMIN:
            dirs = [it for _, it in entry.walk() if isinstance(it, Directory)]
            reject_if(denied=any(it.has_quota or it.has_policy for it in dirs))
        return parent

    def _parent_to_move(self, user, source, target):
        parent = self._parent_to_remove(user, source)
        entry = parent.entries[source[-1]]
        if isinstance(entry, Directory) and source[:-1] != target[:-1]:
            reject_if(denied=not entry.allows(user, WRITE))
        return parent

    def _commit(self, user, file, data):
        path = next(path for path, entry in self.root.walk() if entry is file)
        file.history.append(replace(file, history=[], is_null=False, closed_dirs=self._closed_dirs(path)))
        file.data, file.author = data, user

    # --- Reads ---

    def read(self, user, path):
        return self.lookup(user, path, READ).data

    def read_range(self, user, path, offset, length):
        return self.read(user, path)[offset : offset + length]

    def read_previous(self, user, path):
        """Reads the version before the current one."""
        previous = self.lookup(user, path, READ).history[-1]
        reject_if(denied=not previous.allows(user, READ) or not previous.was_reachable_by(user))
        return previous.data

    def list(self, user, path):
        return sorted(self.lookup(user, path, READ).entries)

    def find(self, user, path, conditions):
        """Returns the matches, and the directories that cannot be listed, both in the order of a walk."""
        found = {"entries": [], "errors": []}
        for name, entry in sorted(self.lookup(user, path, READ | SEARCH).entries.items()):
            if _matches(name, entry, conditions):
                found["entries"].append((*path, name))
            if isinstance(entry, Directory):
                try:
                    for key, below in self.find(user, (*path, name), conditions).items():
                        found[key] += below
                except Rejected:
                    found["errors"].append(((*path, name), "denied"))
        return found

    # --- Content ---

    def create(self, user, path, data, mode):
        self._parent_to_create(user, path).entries[path[-1]] = File(user, mode, data, user)

    def create_object(self, user, path, data):
        # A multipart upload starts like an overwrite; only its completion has the condition.
        taken = self.lookup(user, path[:-1], SEARCH).entries.get(path[-1])
        parent, _ = check_all(
            lambda: self._parent_to_create(user, path),
            lambda: reject_if(denied=taken and not taken.allows(user, WRITE)),
        )
        inherited = 0 if parent.mode & STICKY else parent.mode & 0o666
        self.create(user, path, data, 0o644 | inherited)

    def overwrite(self, user, path, data):
        self._commit(user, self.lookup(user, path, WRITE), data)

    def append(self, user, path, data):
        file = self.lookup(user, path, WRITE)
        self._commit(user, file, file.data + data)

    def write_at(self, user, path, offset, data):
        file = self.lookup(user, path, WRITE)
        before = file.data[:offset].ljust(offset, b"\0")
        self._commit(user, file, before + data + file.data[offset + len(data) :])

    def truncate(self, user, path, size):
        file = self.lookup(user, path, WRITE)
        self._commit(user, file, file.data[:size].ljust(size, b"\0"))

    def copy(self, user, source, target):
        file, _ = check_all(
            lambda: self.lookup(user, source, READ), lambda: self._parent_to_create(user, target)
        )
        self.create(user, target, file.data, file.mode)

    def restore_previous(self, user, path):
        self.overwrite(user, path, self.read_previous(user, path))

    def delete_version(self, user, path):
        """Erases the current version of a file that has an older one."""
        parent = self._parent_to_remove(user, path)
        file = parent.entries[path[-1]]
        reject_if(denied=not parent.may_purge(user, file) or not file.allows(user, READ))
        self._check_reinstatement(user, path, file.history[-1], file.mode & file.history[-1].mode)
        previous = file.history.pop()
        file.data, file.author = previous.data, previous.author
        file.mode &= previous.mode

    # --- Names and attributes ---

    def mkdir(self, user, path, mode):
        self._parent_to_create(user, path).entries[path[-1]] = Directory(user, mode)

    def chmod(self, user, path, mode):
        entry = self.lookup(user, path)
        reject_if(denied=not entry.is_owned_by(user))
        entry.mode = mode

    def remove(self, user, path):
        self._parent_to_remove(user, path).move_to_trash(user, path[-1])

    def remove_tree(self, user, path):
        """The workload removes a tree only as the administrator, for whom that is one step."""
        reject_if(not_empty=any(self.lookup(user, path).all_snapshots()))
        self.remove(user, path)

    def _must_stay(self, _path):
        return False

    def rmdir(self, user, path):
        check_all(
            lambda: self._parent_to_remove(user, path),
            lambda: reject_if(not_empty=self.lookup(user, path).entries),
            lambda: reject_if(not_empty=self.lookup(user, path).snapshots),
            lambda: reject_if(not_empty=self._must_stay(path)),
        )
        self.remove(user, path)

    def undelete(self, user, path):
        """Restores the newest deletion of the name that the user has removed or owns."""
        trash = self.lookup(user, path[:-1], SEARCH).trash
        rows = [
            (name, entry, remover)
            for name, entry, remover in trash
            if name == path[-1] and (user == remover or entry.is_owned_by(user))
        ]
        parent, _ = check_all(lambda: self._parent_to_create(user, path), lambda: reject_if(denied=not rows))
        trash.remove(rows[-1])
        name, entry, _ = rows[-1]
        parent.entries[name] = entry

    def rename(self, user, source, target):
        """Renames to a name that must be free."""
        old, new = check_all(
            lambda: self._parent_to_move(user, source, target),
            lambda: self._parent_to_create(user, target),
        )
        new.entries[target[-1]] = old.entries.pop(source[-1])

    def rename_over(self, user, source, target):
        """Renames a file over another file."""
        old, new = check_all(
            lambda: self._parent_to_move(user, source, target),
            lambda: self._parent_to_remove(user, target),
        )
        new.move_to_trash(user, target[-1])
        new.entries[target[-1]] = old.entries.pop(source[-1])

    def exchange(self, user, first, second):
        a, b = check_all(
            lambda: self._parent_to_move(user, first, second),
            lambda: self._parent_to_move(user, second, first),
        )
        a.entries[first[-1]], b.entries[second[-1]] = b.entries[second[-1]], a.entries[first[-1]]

    def create_batch(self, user, paths, data):
        """Creates all of the files, or none."""
        check_all(*(lambda path=path: self._parent_to_create(user, path) for path in paths))
        for path in paths:
            self.create(user, path, data, 0o666)

    def purge_trash(self):
        for _, entry in self.root.walk():
            if isinstance(entry, Directory):
                entry.trash.clear()

    # --- Snapshots ---

    def create_snapshot(self, user, path, name):
        directory = self.lookup(user, path)
        reject_if(denied=not directory.is_owned_by(user), exists=name in directory.snapshots)
        directory.snapshots[name] = Snapshot(user, directory.frozen())

    def remove_snapshot(self, user, path, name):
        directory = self.lookup(user, path)
        is_protected = directory.snapshots[name].author == ADMIN and user != ADMIN
        reject_if(denied=not directory.is_owned_by(user) or is_protected)
        del directory.snapshots[name]
