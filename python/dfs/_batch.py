"""The changes that a client applies at once and a batch collects."""

import os
from abc import ABC, abstractmethod
from typing import Generic, Self, TypeVar

from ._channel import Channel, Data, Document, Path, local_path, remote_path
from ._discard import ensure_noticed

# What a write returns: the new ETag from a client, and None from a batch.
R = TypeVar("R")


def as_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        raise TypeError("the content must be bytes; use `text.encode()`")
    return data if isinstance(data, bytes) else memoryview(data).tobytes()


def _octal(mode: int | None) -> str | None:
    return None if mode is None else f"{mode:o}"


class Changes(ABC, Generic[R]):
    @abstractmethod
    def _apply(self, operation: Document, data: Data | None = None, parents: bool = False) -> R: ...

    def write(
        self,
        path: Path,
        data: Data,
        *,
        overwrite: bool = False,
        if_match: str | None = None,
        mode: int | None = None,
        parents: bool = False,
    ) -> R:
        """Writes a whole file atomically. A client returns its ETag.

        Args:
            overwrite: Replace whatever version the file has. The replaced one is kept as an old version.
            if_match: Replace only the version with this ETag.
            mode: The permission bits. Default: those of the replaced version, or 0o644.
            parents: Create the missing directories.

        Raises:
            ExistsError: The name is taken, and neither `overwrite` nor `if_match` is given.
            ConflictError: The file is not at `if_match`, or is gone.
        """
        operation = {"op": "put", "path": remote_path(path), "data": "", "mode": _octal(mode)}
        return self._apply({**operation, "overwrite": overwrite, "if_match": if_match}, data, parents)

    def upload(
        self,
        local: Path,
        path: Path,
        *,
        overwrite: bool = False,
        if_match: str | None = None,
        parents: bool = False,
    ) -> R:
        """Like `write`, from a local file, whose mode and modification time it keeps."""
        absolute = local_path(local)
        os.stat(local)
        operation = {"op": "put", "path": remote_path(path), "from": absolute}
        return self._apply({**operation, "overwrite": overwrite, "if_match": if_match}, None, parents)

    def append(self, path: Path, data: Data) -> R:
        """Adds to the end of a file, or creates it. Concurrent appends neither conflict nor interleave."""
        return self._apply({"op": "append", "path": remote_path(path), "data": ""}, data)

    def copy(
        self,
        source: Path,
        target: Path,
        *,
        version: int | None = None,
        overwrite: bool = False,
        if_match: str | None = None,
    ) -> R:
        """Copies a file, or an old version of it, without moving its data. See `write` for the conditions."""
        operation = {"op": "cp", "from": remote_path(source), "to": remote_path(target), "version": version}
        return self._apply({**operation, "overwrite": overwrite, "if_match": if_match})

    def restore(self, path: Path, version: int) -> R:
        """Makes the content of an old version current again."""
        return self._apply({"op": "restore", "path": remote_path(path), "version": version})

    def mkdir(self, path: Path, *, parents: bool = False, mode: int | None = None) -> None:
        """Creates a directory. With `parents` it also creates its ancestors, and accepts that it exists."""
        chosen = {} if mode is None else {"mode": _octal(mode)}
        self._apply({"op": "mkdir", "path": remote_path(path), "parents": parents, **chosen})

    def remove(
        self, path: Path, *, recursive: bool = False, if_match: str | None = None, purge: bool = False
    ) -> None:
        """Removes a file, an empty directory or, with `recursive`, a tree. `purge` bypasses the trash."""
        operation = {"op": "rm", "path": remote_path(path), "if_match": if_match}
        self._apply({**operation, "recursive": recursive, "purge": purge})

    def undelete(self, path: Path) -> None:
        """Brings a removed entry back from the trash."""
        self._apply({"op": "undelete", "path": remote_path(path)})

    def rename(
        self, source: Path, target: Path, *, overwrite: bool = False, if_match: str | None = None
    ) -> None:
        """Renames a file or a tree atomically. The conditions concern `target`."""
        operation = {"op": "mv", "from": remote_path(source), "to": remote_path(target)}
        self._apply({**operation, "overwrite": overwrite, "if_match": if_match})

    def exchange(self, one: Path, other: Path) -> None:
        """Swaps two files or trees atomically."""
        self._apply({"op": "exchange", "from": remote_path(one), "to": remote_path(other)})

    def symlink(self, target: Path, path: Path, *, overwrite: bool = False) -> None:
        """Creates a symbolic link at `path` that points to `target`."""
        self._apply(
            {"op": "symlink", "path": remote_path(path), "target": os.fspath(target), "overwrite": overwrite}
        )

    def chmod(self, path: Path, mode: int) -> None:
        """Sets the permission bits."""
        self._apply({"op": "chmod", "path": remote_path(path), "mode": _octal(mode)})

    def chown(self, path: Path, user: str | None = None, group: str | None = None) -> None:
        """Sets the owner, the group or both."""
        self._apply({"op": "chown", "path": remote_path(path), "user": user, "group": group})


class Batch(Changes[None]):
    """Changes that are all applied or none, when the `with` block of `Client.batch` ends without an error.

    No two may change the same path. A batch has at most 10,000 operations, and 8 MiB in files of up to
    256 KiB. A larger file does not count, but its directory must exist before the batch.

    Attributes:
        etags: After the commit, the ETag of each operation's file, or None for a directory.
    """

    def __init__(self, channel: Channel, op_id: str | None) -> None:
        self.etags: list[str | None] = []
        self._channel = channel
        self._op_id = op_id
        self._operations: list[Document] = []
        self._contents: list[bytes] = []
        self._has_ended = False
        self._pid = os.getpid()

    def _apply(self, operation: Document, data: Data | None = None, parents: bool = False) -> None:
        self._ensure_open()
        if parents:
            raise ValueError("a write in a batch creates no directories; add a mkdir before it")
        if "data" in operation:
            self._contents.append(as_bytes(data))  # type: ignore[arg-type]
        self._operations.append(operation)

    def check(self, path: Path, *, if_match: str | None = None, if_absent: bool = False) -> None:
        """Rejects the batch unless the path exists, has the ETag `if_match`, or is absent."""
        self._apply({"op": "check", "path": remote_path(path), "if_match": if_match, "if_absent": if_absent})

    def commit(self) -> None:
        """Applies the batch now. The `operation` of an error is the index of the rejected one."""
        self._ensure_open()
        self._has_ended = True
        if self._operations:
            request = {"batch": {"operations": self._operations, "op_id": self._op_id}}
            self.etags = self._channel.call(request, self._contents)

    def _ensure_open(self) -> None:
        if self._has_ended or self._pid != os.getpid():
            raise ValueError("the batch has ended, or belongs to another process")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, exception: BaseException | None, trace: object) -> None:
        is_pending = self._operations and not self._has_ended and self._pid == os.getpid()
        if is_pending and not kind:
            self.commit()
        self._has_ended = True
        if is_pending:
            ensure_noticed(exception)
