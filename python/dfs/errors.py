"""The exceptions. Each is an `OSError`, and also the built-in subclass with its meaning if there is one."""

import errno
import json
import re


class Error(OSError):
    """A failed call. `filename` is the path that it concerns, if any.

    Attributes:
        code: The error code that the command line would print, such as "conflict".
        current_etag: The file's ETag, if a condition on it has failed.
        may_have_happened: The change may have been applied despite this error.
        operation: The index of the rejected operation of a batch.
    """

    code: str = "failed"
    current_etag: str | None = None
    may_have_happened: bool = False
    operation: int | None = None
    _kind = "failed"

    def __str__(self) -> str:
        text = self.strerror or super().__str__()
        return f"{self.filename}: {text}" if self.filename else text


class NotFoundError(Error, FileNotFoundError):
    """The cluster has confirmed that there is no such entry or version."""


class ExistsError(Error, FileExistsError):
    """The name is taken."""


class IsDirectoryError(Error, IsADirectoryError):
    """The call needs a file."""


class NotDirectoryError(Error, NotADirectoryError):
    """The path, or one of its ancestors, is not a directory."""


class DiscardedError(Error):
    """Nothing was stored, because an exception may have interrupted the writes. `__cause__` is that one."""


class NotEmptyError(Error):
    """The directory has entries."""


class SymlinkError(Error):
    """The path leads through a symbolic link, which this call does not follow."""


class ConflictError(Error):
    """The file is not the expected version, or the entry is of another kind."""


class NoSnapshotError(Error):
    """The path is inside a snapshot that does not exist, so its content is unknown."""


class HistoryGoneError(Error):
    """A watch cannot continue without a gap. Start another, and list the directory again."""


class DeniedError(Error, PermissionError):
    """There is no valid identity, or its user may not do this."""


class UnavailableError(Error, ConnectionError):
    """No node has responded in time, or a shard has no quorum. See `may_have_happened`."""


class LockedError(Error):
    """Another holder has the lock."""


class LockLostError(LockedError):
    """The lock has expired, or was released."""


class CorruptError(Error):
    """No node has an intact copy of some of the content."""


class NoSpaceError(Error):
    """The disks are full, or the cluster has reached a limit."""


class QuotaError(NoSpaceError):
    """The change would exceed a quota."""


class UsageError(Error, ValueError):
    """A path or another argument is invalid."""


# The errors that prove that a path does not exist.
ABSENT = (FileNotFoundError, NotADirectoryError)

# By the keys of `class_of` in python/src/convert.rs.
_CLASSES: dict[str, tuple[type[Error], int]] = {
    "not_found": (NotFoundError, errno.ENOENT),
    "no_parent": (NotFoundError, errno.ENOENT),
    "exists": (ExistsError, errno.EEXIST),
    "is_dir": (IsDirectoryError, errno.EISDIR),
    "not_dir": (NotDirectoryError, errno.ENOTDIR),
    "not_empty": (NotEmptyError, errno.ENOTEMPTY),
    "symlink": (SymlinkError, errno.ELOOP),
    "conflict": (ConflictError, errno.ESTALE),
    "no_snapshot": (NoSnapshotError, errno.ESTALE),
    "history_gone": (HistoryGoneError, errno.ESTALE),
    "denied": (DeniedError, errno.EACCES),
    "retained": (DeniedError, errno.EACCES),
    "unavailable": (UnavailableError, errno.EHOSTUNREACH),
    "locked": (LockedError, errno.EBUSY),
    "lock_lost": (LockLostError, errno.ENOLCK),
    "corrupt": (CorruptError, errno.EIO),
    "no_space": (NoSpaceError, errno.ENOSPC),
    "quota_exceeded": (QuotaError, errno.EDQUOT),
    "discarded": (DiscardedError, errno.ECANCELED),
    "usage": (UsageError, errno.EINVAL),
}

# Hints are written for the command line.
_HINTS = {
    "--overwrite": "overwrite=True",
    "--if-match": "if_match",
    "--identity FILE": "identity=FILE",
    "--cluster": "`cluster`",
    "--timeout": "`timeout`",
    "`dfs mkdir -p`": "or pass parents=True",
    "use `dfs rm -r`": "use recursive=True",
    " (`dfs lock --wait`), or pass --lock-token": ", or use `lock.client` if you hold it",
}


def _new(kind: str, text: str, path: str | None) -> Error:
    cls, number = _CLASSES.get(kind, (Error, errno.EIO))
    error = cls(number, text, path)
    error._kind = kind
    error.code = "conflict" if kind == "is_dir" else kind
    return error


def _from_native(kind: str, document: str, operation: int | None) -> Error:
    fields = json.loads(document)
    path = fields["path"]
    if kind == "no_snapshot" and not re.search(r"/\.snap/[^/]+/", path or ""):
        kind = "not_found"
    hint = re.sub(r"--if-match (\w+-\w+)", r'if_match="\1"', fields["hint"] or "")
    for flag, argument in _HINTS.items():
        hint = hint.replace(flag, argument)
    error = _new(kind, fields["message"] + (hint and f"; {hint}"), path)
    error.code = fields["code"]
    error.current_etag = fields["current_etag"]
    error.may_have_happened = fields["may_have_happened"]
    error.operation = operation
    return error
