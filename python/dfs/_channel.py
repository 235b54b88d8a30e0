"""Sends requests through the extension module, and follows symbolic links for reads."""

import itertools
import json
import math
import os
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar

from . import _native, _process
from .errors import Error, NotFoundError, SymlinkError, _new

T = TypeVar("T")
Path = str | os.PathLike[str]
Data = bytes | bytearray | memoryview
Document = dict[str, Any]
# An operation of `dfs batch`, and its content if it has `data`.
Change = tuple[Document, Sequence[bytes]]
Slice = tuple[str, int | None, int | None]

# Calls that run at once: enough to fill two shared requests.
CALLS_MAX = 1024
# Uploads that run at once. Each has an open local file, of the 1,024 that a process often may have.
_LOCAL_FILES_MAX = 256
# The content that such calls send.
_BYTES_MAX = 64 << 20


def remote_path(path: Path) -> str:
    """Returns the path that `/a`, `dfs:/a` or `dfs:///a` names. Rejects other URLs."""
    path = os.fspath(path)
    return path if path.startswith("/") else _native.without_scheme(path)


def local_path(path: Path) -> str:
    """Returns the absolute form of a local path. Rejects URLs."""
    _native.ensure_local(os.fsdecode(path))
    return os.path.abspath(path)


def checked(result: T | Error) -> T:
    if isinstance(result, Error):
        raise result
    return result


def to_json(request: Document) -> str:
    text = json.dumps(request, ensure_ascii=False)
    # `os.fsdecode` turns the invalid bytes of a name into surrogates.
    if not text.isascii() and (name := re.search('"([^"]*[\ud800-\udfff][^"]*)', text)):
        printable = name[1].encode(errors="backslashreplace").decode()
        raise _new("usage", "the name is not UTF-8; rename it, or use `client.upload_tree`", printable)
    return text


def _parsed(result: str | Error) -> Any:
    return result if isinstance(result, Error) else json.loads(result)


def _groups(items: Iterable[T]) -> Iterator[list[T]]:
    rest = iter(items)
    while group := list(itertools.islice(rest, CALLS_MAX)):
        yield group


def target_of(operation: Document) -> str:
    return str(operation.get("to") or operation["path"])


class Channel:
    """A lazy connection. The methods for many items yield an `Error` for each one that fails."""

    def __init__(self, settings: _process.Settings) -> None:
        self.settings = settings
        self._connected: tuple[int, _native.Connection] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return Channel, (self.settings,)

    @property
    def key(self) -> object:
        """Equal for channels that can replace each other."""
        return self.settings

    @property
    def native(self) -> _native.Connection:
        if self._connected and self._connected[0] == os.getpid():
            return self._connected[1]
        return self.connect(reuse=True)

    def connect(self, reuse: bool) -> _native.Connection:
        self._connected = os.getpid(), _process.current().connect(self.settings, reuse)
        return self._connected[1]

    def call(self, request: Document, contents: Sequence[bytes] = ()) -> Any:
        return checked(next(self._call_many([(request, contents)])))

    def _call_many(self, requests: Iterable[tuple[Document, Sequence[bytes]]]) -> Iterator[Any]:
        for group in _groups((to_json(request), contents) for request, contents in requests):
            yield from map(_parsed, self.native.call(group))

    # --- Reads ---

    def lstat_many(self, paths: Iterable[str]) -> Iterator[Document | Error]:
        return self._call_many(({"read": [path, "stat"]}, ()) for path in paths)

    def lstat(self, path: str) -> Document | Error:
        return next(self.lstat_many([path]))

    def stat(self, path: str) -> Document:
        entry = self.lstat(path)
        if isinstance(entry, SymlinkError) or checked(entry)["kind"] == "symlink":
            entry = self.call({"read": [path, "follow"]})
        return checked(entry)

    def open(self, path: str, version: int | None = None) -> tuple[str, _native.Reader]:
        """Returns the path without links, and the open version."""
        try:
            return path, self.native.reader(path, version, None)
        except SymlinkError:
            path = self.stat(path)["path"]
        return path, self.native.reader(path, version, None)

    def fetch_many(self, slices: Iterable[Slice]) -> Iterator[bytes | _native.Reader | Error]:
        for group in _groups(slices):
            for (path, start, end), result in zip(group, self.native.fetch(group)):
                if isinstance(result, SymlinkError):
                    result = _attempt(lambda: self.native.fetch([(self.stat(path)["path"], start, end)])[0])
                yield result

    def read_many(self, slices: Sequence[Slice]) -> Iterator[bytes | Error]:
        for (_, start, end), result in zip(slices, self.fetch_many(slices)):
            if isinstance(result, bytes | Error):
                yield result
            else:
                span = range(result.size)[start:end]
                yield _attempt(result.read, b"", span.start, len(span))

    def feed(self, path: str, source: Document) -> Iterator[Document]:
        feed = self.native.feed(path, json.dumps(source))
        while (page := feed.next(math.inf)) is not None:
            for result in page:
                yield json.loads(checked(result))

    def walk(self, path: str, depth: int | None) -> Iterator[Document]:
        source = {"walk": {"depth": depth}}
        try:
            yield from self.feed(path, source)
            return
        except SymlinkError:
            real = self.stat(path)["path"]
        for entry in self.feed(real, source):
            yield entry | {"path": posixpath.join(path, posixpath.relpath(entry["path"], real))}

    # --- Changes ---

    def change(self, operation: Document, contents: Sequence[bytes] = (), parents: bool = False) -> Any:
        """Returns the ETag of the changed file. With `parents`, creates the directories that it lacks."""
        try:
            return self.call({"change": operation}, contents)
        except NotFoundError as error:
            if not parents or error._kind != "no_parent":
                raise
        if operation["op"] in ("cp", "mv"):
            checked(self.lstat(operation["from"]))
        self.make_parents([target_of(operation)])
        return self.call({"change": operation}, contents)

    def change_many(self, changes: Iterable[Change], parents: bool = False) -> Iterator[Any]:
        """Applies independent changes concurrently, a group at a time as the results are taken."""
        for group in _groups_of_changes(changes):
            if parents:
                self.make_parents(target_of(operation) for operation, _ in group)
            yield from self._call_many(({"change": operation}, contents) for operation, contents in group)

    def make_parents(self, paths: Iterable[str]) -> None:
        parents = sorted(set(map(posixpath.dirname, paths)))
        missing = [
            path for path, it in zip(parents, self.lstat_many(parents)) if isinstance(it, NotFoundError)
        ]
        for result in self.change_many(({"op": "mkdir", "path": it, "parents": True}, ()) for it in missing):
            checked(result)


class LockedChannel(Channel):
    """Its changes carry the tokens of a lock. It never connects again, which would drop them."""

    def __init__(self, outer: Channel, lock: _native.Lock) -> None:
        super().__init__(outer.settings)
        self._outer = outer  # Keeps an enclosing lock held.
        self._native = outer.native.under(lock)

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a lock and its client cannot be pickled, because its token is a secret")

    @property
    def key(self) -> object:
        return self

    @property
    def native(self) -> _native.Connection:
        return self._native


def _attempt(function: Callable[..., T], *args: Any) -> T | Error:
    try:
        return function(*args)
    except Error as error:
        return error


def _groups_of_changes(changes: Iterable[Change]) -> Iterator[list[Change]]:
    group: list[Change] = []
    total = 0
    for operation, contents in changes:
        group.append((operation, contents))
        if operation["op"] == "put" and "from" in operation:
            total += max(os.path.getsize(operation["from"]), _BYTES_MAX // _LOCAL_FILES_MAX)
        else:
            total += max(sum(map(len, contents)), _BYTES_MAX // CALLS_MAX)
        if total >= _BYTES_MAX:
            yield group
            group = []
            total = 0
    if group:
        yield group
