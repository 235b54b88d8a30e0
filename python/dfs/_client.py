"""The client and its locks."""

from __future__ import annotations

import io
import math
import os
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal, Self, overload

from . import _native
from ._batch import Batch, Changes, as_bytes
from ._channel import Channel, Data, Document, LockedChannel, Path, checked, local_path, remote_path
from ._files import Reader, TextWriter, Upload, Writer, as_text, check_target, parse_mode, write_operation
from ._process import Settings
from ._results import Difference, Entry, Snapshot, Version
from ._watch import Watch
from .errors import ABSENT

# Larger content is streamed, so that it is not copied as a whole.
_COPIED_BYTES_MAX = 16 << 20


def connect(
    cluster: str | Sequence[str] | None = None,
    *,
    identity: Path | None = None,
    config: Path | None = None,
    timeout: float | None = None,
    wait_for_quorum: bool = False,
) -> Client:
    """Reads the identity, opens a new connection, and returns its `Client`, which describes the arguments.

    Raises:
        DeniedError: There is no identity, or the cluster rejects it.
        UnavailableError: No node responds.
    """
    client = Client(
        cluster, identity=identity, config=config, timeout=timeout, wait_for_quorum=wait_for_quorum
    )
    client._channel.connect(reuse=False)
    return client


class Client(Changes[str]):
    """A client of one cluster. Threads may share it, and it survives a fork and pickling.

    Unlike `connect`, the constructor connects at the first call, and reuses a connection with the same
    arguments. Their defaults are those of the command line: `DFS_*` variables, then configuration files.

    Paths are absolute: `/a`, `dfs:/a` or `dfs:///a`. Reads are linearizable and follow symbolic links.
    Changes follow none, and are durable when they return.

    Args:
        cluster: `HOST:PORT` of some nodes, instead of the addresses in the identity.
        identity: The identity file. Default: the one that `dfs login` writes.
        config: The configuration file.
        timeout: The time limit of each request with its retries, in seconds. Default: 30.
        wait_for_quorum: Keep trying until the timeout, even if too many nodes are known to be down.
    """

    def __init__(
        self,
        cluster: str | Sequence[str] | None = None,
        *,
        identity: Path | None = None,
        config: Path | None = None,
        timeout: float | None = None,
        wait_for_quorum: bool = False,
    ) -> None:
        if timeout is not None and not 0 < timeout < math.inf:
            raise ValueError("the timeout must be a positive number of seconds")
        nodes = cluster if cluster is None or isinstance(cluster, str) else ",".join(cluster)
        self._channel = Channel(Settings(nodes, _local(identity), _local(config), timeout, wait_for_quorum))

    def _apply(self, operation: Document, data: Any = None, parents: bool = False) -> Any:
        if "data" not in operation:
            return self._channel.change(operation, (), parents)
        view = memoryview(data)
        if view.nbytes <= _COPIED_BYTES_MAX or not view.c_contiguous:
            return self._channel.change(operation, [as_bytes(data)], parents)
        with Writer(Upload(self._channel, operation, parents), operation["path"]) as file:
            file.write(view)
        return file.etag

    # --- Content ---

    def read(
        self, path: Path, start: int | None = None, end: int | None = None, *, version: int | None = None
    ) -> bytes:
        """Returns the slice `[start:end]` of a file, or of an old version. `open` also tells the ETag."""
        if version is None:
            return checked(next(self._channel.read_many([(remote_path(path), start, end)])))
        _, reader = self._channel.open(remote_path(path), version)
        span = range(reader.size)[start:end]
        return reader.read(b"", span.start, len(span))

    def read_many(self, paths: Iterable[Path]) -> list[bytes]:
        """Returns the content of each file. Small files share requests."""
        return [
            checked(it) for it in self._channel.read_many([(remote_path(it), None, None) for it in paths])
        ]

    def write_many(
        self, files: Mapping[str, Data], *, overwrite: bool = False, parents: bool = False
    ) -> list[str]:
        """Like `write` for each path, and returns the ETags. Small files share requests.

        Unlike a batch it has no limits, and any of the files may have been written after an error.
        """
        access = "w" if overwrite else "x"
        changes = ((write_operation(remote_path(it), access, None), [as_bytes(files[it])]) for it in files)
        return [checked(it) for it in self._channel.change_many(changes, parents)]

    @overload
    def open(self, path: Path, mode: Literal["rb"] = "rb", *, version: int | None = None) -> Reader: ...
    @overload
    def open(
        self,
        path: Path,
        mode: Literal["wb", "xb", "ab"],
        *,
        if_match: str | None = None,
        parents: bool = False,
    ) -> Writer: ...
    @overload
    def open(
        self,
        path: Path,
        mode: Literal["r", "rt"],
        *,
        version: int | None = None,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> io.TextIOWrapper: ...
    @overload
    def open(
        self,
        path: Path,
        mode: Literal["w", "x", "a", "wt", "xt", "at"],
        *,
        if_match: str | None = None,
        parents: bool = False,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> TextWriter: ...
    def open(
        self,
        path: Path,
        mode: str = "rb",
        *,
        version: int | None = None,
        if_match: str | None = None,
        parents: bool = False,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> Reader | Writer | io.TextIOWrapper:
        """Opens a file of any size. See `Reader` and `Writer`.

        Args:
            mode: "r" reads, "w" replaces, "x" creates and "a" appends. Without "b" the file is text, by
                default in UTF-8.
            version: Read this old version.
            if_match: With "w", commit only if the file still has this ETag.
            parents: Create the missing directories.
        """
        path = remote_path(path)
        access, is_text = parse_mode(mode)
        if (if_match if access == "r" else version) is not None:
            raise ValueError("version is only for reading, and if_match only for writing")
        file: Reader | Writer
        if access == "r":
            file = Reader(self._channel, path, version)
        else:
            upload = Upload(self._channel, write_operation(path, access, if_match), parents)
            file = Writer(upload, path, check_target(self._channel, path, access, parents))
        return as_text(file, encoding, errors, newline) if is_text else file

    def download(self, path: Path, local: Path, *, overwrite: bool = False) -> None:
        """Copies a file or a tree as `local`, like `dfs get`. Each file appears only when it is complete."""
        self._call("tree", path, {"download": {"local": local_path(local), "overwrite": overwrite}})

    def upload_tree(self, local: Path, path: Path, *, overwrite: bool = False) -> None:
        """Copies a local directory as `path`, like `dfs put -r`. It raises the first failure at its end."""
        absolute = local_path(local)
        os.stat(local)
        self._call("tree", path, {"upload": {"local": absolute, "overwrite": overwrite}})

    def copy_tree(self, source: Path, target: Path, *, overwrite: bool = False) -> None:
        """Like `upload_tree`, from a directory or snapshot of the cluster, without moving its data."""
        self._call("tree", source, {"copy": {"to": remote_path(target), "overwrite": overwrite}})

    # --- Names ---

    def stat(self, path: Path, *, follow_symlinks: bool = True) -> Entry:
        """Returns the attributes of an entry. Their `path` has no symbolic links."""
        path = remote_path(path)
        return Entry._of(self._channel.stat(path) if follow_symlinks else checked(self._channel.lstat(path)))

    def exists(self, path: Path) -> bool:
        """Returns whether an entry exists. Unlike `os.path.exists`, it raises if it cannot tell."""
        try:
            self._channel.stat(remote_path(path))
        except ABSENT:
            return False
        return True

    def ls(self, path: Path) -> list[Entry]:
        """Returns the entries of a directory, in name order."""
        return list(self.walk(path, depth=1))

    def walk(self, path: Path, *, depth: int | None = None) -> Iterator[Entry]:
        """Yields the entries down to `depth` levels below a directory, depth first and in bounded memory.

        It enters no symbolic link below the directory, and raises if a subdirectory cannot be listed.
        """
        return map(Entry._of, self._channel.walk(remote_path(path), depth))

    # --- Coordination ---

    def batch(self, *, op_id: str | None = None) -> Batch:
        """Starts an atomic batch. One that is repeated under its `op_id` within an hour is applied once."""
        return Batch(self._channel, op_id)

    def lock(self, path: Path, *, wait: float | None = None, ttl: float = 60) -> Lock:
        """Locks a name, which need not exist, or a directory with its direct entries.

        Args:
            wait: Raise `LockedError` after this many seconds. Default: wait without a limit.
            ttl: For how many seconds the lock outlasts a holder that has died or is cut off.
        """
        path = remote_path(path)
        return Lock(
            self._channel, path, self._channel.native.lock(path, ttl, math.inf if wait is None else wait)
        )

    def watch(self, path: Path, *, recursive: bool = False, revision: str | int | None = None) -> Watch:
        """Returns the changes of a file or directory from now on, or those after `revision`."""
        return Watch(self._channel, remote_path(path), recursive, None if revision is None else str(revision))

    # --- History ---

    def versions(self, path: Path) -> list[Version]:
        """Returns the versions of a file, newest first."""
        return [Version._of(it) for it in self._call("read", path, "versions")["versions"]]

    def create_snapshot(self, path: Path, name: str | None = None) -> Snapshot:
        """Keeps the present state of a tree. The default name is made from the time."""
        return Snapshot._of(self._call("snapshot", path, {"create": name}))

    def snapshots(self, path: Path) -> list[Snapshot]:
        """Returns the snapshots of a directory, oldest first."""
        return [Snapshot._of(it) for it in self._call("snapshot", path, "list")]

    def remove_snapshot(self, path: Path, name: str) -> None:
        """Removes a snapshot of a directory."""
        self._call("snapshot", path, {"remove": name})

    def diff(self, path: Path, old: str, new: str | None = None) -> Iterator[Difference]:
        """Yields what has changed between two snapshots of a directory, or since the snapshot `old`."""
        return map(Difference._of, self._channel.feed(remote_path(path), {"diff": {"old": old, "new": new}}))

    def rollback(self, path: Path, name: str) -> str | None:
        """Makes a tree like its snapshot, entry by entry. Returns the snapshot of the former state."""
        saved_as: str | None = self._call("snapshot", path, {"rollback": name})
        return saved_as

    def request_counts(self) -> dict[str, int]:
        """Returns how many requests of each kind the connection has sent, without retries."""
        return dict(self._channel.native.request_counts())

    def _call(self, subject: str, path: Path, call: object) -> Any:
        return self._channel.call({subject: [remote_path(path), call]})


class Lock:
    """A held lock, from `Client.lock`. It is renewed in the background, even while Python is busy.

    Its `with` block releases it. So does the end of the program, but never a forked child.

    Attributes:
        client: The only client that may change what is locked. Once the lock is lost, the cluster rejects
            those changes with `LockLostError`.
        path: The locked path.
        fence: A number that is higher for every later lock on this path.
    """

    def __init__(self, channel: Channel, path: str, held: _native.Lock) -> None:
        self.client: Client = Client()
        self.client._channel = LockedChannel(channel, held)
        self.path = path
        self.fence = held.fence
        self._held = held
        self._pid = os.getpid()
        weakref.finalize(self.client._channel, _abandon, held, self._pid)

    @property
    def token(self) -> str:
        """The secret that lets another program work under this lock, as its `DFS_LOCK_TOKEN`."""
        return self._held.token()

    def remaining(self) -> float:
        """Returns the seconds for which the lock is held without a renewal, or raises `LockLostError`."""
        return self._held.remaining()

    def release(self) -> None:
        """Releases the lock, unless that was done before. Raises `LockLostError` if it was lost."""
        if self._pid == os.getpid():
            self._held.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        if kind:
            _abandon(self._held, self._pid)
        else:
            self.release()


def _abandon(held: _native.Lock, pid: int) -> None:
    if pid == os.getpid():
        held.abandon()


def _local(path: Path | None) -> str | None:
    return None if path is None else local_path(os.path.expanduser(path))
