"""The results of reads. Their fields have the names of those of `dfs --json`, and times are in UTC."""

import dataclasses
from datetime import datetime
from typing import Any, Literal, Self

_PARSERS: dict[str, Any] = {
    "mode": lambda text: int(text, 8),
    "revision": str,
    **dict.fromkeys(["created", "modified", "committed", "time"], datetime.fromisoformat),
}


@dataclasses.dataclass(frozen=True)
class _Result:
    @classmethod
    def _of(cls, document: dict[str, Any]) -> Self:
        fields = {name: document[name] for name in cls.__dataclass_fields__ if name in document}
        return cls(**{name: _PARSERS[name](it) if name in _PARSERS else it for name, it in fields.items()})


@dataclasses.dataclass(frozen=True)
class Entry(_Result):
    """A file, directory, symbolic link or special file.

    `kind` is "file", "dir", "symlink", "fifo", "socket", "char_device" or "block_device". A directory
    has no `size`, `version`, `etag` or `hash` (BLAKE3), and only a link has a `target`. A listing has
    only the first four fields of a subdirectory whose shard did not respond.
    """

    path: str
    name: str
    kind: str
    inode: int
    size: int | None = None
    version: int | None = None
    etag: str | None = None
    hash: str | None = None
    created: datetime | None = None
    modified: datetime | None = None
    owner: str | None = None
    group: str | None = None
    mode: int | None = None
    target: str | None = None


@dataclasses.dataclass(frozen=True)
class Version(_Result):
    """One version of a file. `kind` is that of an `Entry`, or "delete_marker"."""

    version: int
    etag: str
    kind: str
    size: int
    hash: str | None
    author: str
    committed: datetime


@dataclasses.dataclass(frozen=True)
class Snapshot(_Result):
    """A snapshot of the directory `path`. Its files are below `snapshot_path`."""

    path: str
    name: str
    snapshot_path: str
    created: datetime
    author: str
    entries: int
    bytes: int


@dataclasses.dataclass(frozen=True)
class Difference(_Result):
    """An entry that differs between two states of a tree."""

    change: Literal["create", "update", "remove", "attrs"]
    path: str
    kind: str
    size: int | None


@dataclasses.dataclass(frozen=True)
class Event(_Result):
    """A change that a watch has seen.

    A rename has a `source`, and an update a `version`. With `has_entries`, a directory has arrived
    together with entries, which have no events of their own.
    """

    kind: Literal["create", "update", "remove", "rename", "attrs"]
    path: str
    revision: str
    time: datetime
    inode: int
    source: str | None = None
    exchange: bool = False
    version: int | None = None
    entry_kind: str | None = None
    has_entries: bool = False
