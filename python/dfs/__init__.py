"""The client of the dfs distributed file system.

    import dfs

    client = dfs.connect()
    etag = client.write("/hello.txt", b"hello")
    client.write("/hello.txt", b"hello again", if_match=etag)

Start with `Client`. `dfs.fsspec` serves `dfs:///path` to pandas, Dask and other users of fsspec.
"""

from ._batch import Batch
from ._client import Client, Lock, connect
from ._files import Reader, TextWriter, Writer
from ._native import VERSION as __version__
from ._results import Difference, Entry, Event, Snapshot, Version
from ._watch import Watch
from .errors import (
    ConflictError,
    CorruptError,
    DeniedError,
    DiscardedError,
    Error,
    ExistsError,
    HistoryGoneError,
    IsDirectoryError,
    LockedError,
    LockLostError,
    NoSnapshotError,
    NoSpaceError,
    NotDirectoryError,
    NotEmptyError,
    NotFoundError,
    QuotaError,
    SymlinkError,
    UnavailableError,
    UsageError,
)

__all__ = [
    "Batch",
    "Client",
    "ConflictError",
    "CorruptError",
    "DeniedError",
    "Difference",
    "DiscardedError",
    "Entry",
    "Error",
    "Event",
    "ExistsError",
    "HistoryGoneError",
    "IsDirectoryError",
    "Lock",
    "LockLostError",
    "LockedError",
    "NoSnapshotError",
    "NoSpaceError",
    "NotDirectoryError",
    "NotEmptyError",
    "NotFoundError",
    "QuotaError",
    "Reader",
    "Snapshot",
    "SymlinkError",
    "TextWriter",
    "UnavailableError",
    "UsageError",
    "Version",
    "Watch",
    "Writer",
    "__version__",
    "connect",
]
