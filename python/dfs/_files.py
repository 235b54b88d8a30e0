"""Open files. One thread at a time may use each."""

import io
import logging
import operator
import os
import posixpath
import sys
from typing import Any, NoReturn, Protocol

from . import _native, errors
from ._channel import Channel, Document, checked, to_json
from ._discard import HandledExceptions, ensure_noticed, is_leaving_with_block

_log = logging.getLogger("dfs")

# A writer passes its content on in pieces of this size. A smaller file is sent only by its commit.
FRAME_BYTES = 1 << 20


def parse_mode(mode: str) -> tuple[str, bool]:
    """Returns "r", "w", "x" or "a", and whether the file is text."""
    access = mode.replace("b" if "b" in mode else "t", "", 1)
    if access not in ("r", "w", "x", "a"):
        raise ValueError(f"invalid mode {mode!r}: use r, w, x or a, with or without b")
    return access, "b" not in mode


class _File(io.BufferedIOBase):
    path: str
    _position = 0

    def tell(self) -> int:
        self._ensure_open()
        return self._position

    def _ensure_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")

    def __repr__(self) -> str:
        return f"<dfs.{type(self).__name__} {self.path!r}>"


class Reader(_File):
    """One version of a file. It stays readable if the file is replaced or removed.

    After a fork or pickling it opens the same version again, or raises `ConflictError`.

    Attributes:
        path: The file, without symbolic links.
        size: The size of the version in bytes.
        etag: Its ETag, for a conditional write.
    """

    mode = "rb"

    def __init__(self, channel: Channel, path: str, version: int | None = None) -> None:
        self._channel = channel
        self.path, native = channel.open(path, version)
        self.size = native.size
        self.etag = native.etag
        self._opened: tuple[int, _native.Reader] | None = os.getpid(), native
        self._buffer = b""
        self._buffer_start = 0

    def _version(self) -> _native.Reader:
        if not self._opened or self._opened[0] != os.getpid():
            try:
                self._opened = os.getpid(), self._channel.native.reader(self.path, None, self.etag)
            except (FileNotFoundError, NotADirectoryError, IsADirectoryError) as cause:
                text = f"the opened version ({self.etag}) is no longer at this path; read from a snapshot"
                raise errors._new("conflict", text, self.path) from cause
        return self._opened[1]

    def _available(self, size: int | None) -> int:
        self._ensure_open()
        rest = max(0, self.size - self._position)
        return rest if size is None or size < 0 else min(operator.index(size), rest)

    def _buffered(self, count: int) -> bytes:
        start = self._position - self._buffer_start
        return self._buffer[start : start + count] if start >= 0 else b""

    def _fill(self, count: int) -> None:
        """Buffers at least the next `count` bytes."""
        prefix = self._buffered(count)
        if len(prefix) < count:
            start = self._position + len(prefix)
            end = self._position + count
            end = min(end + -end % _native.GROUP_BYTES, self.size)
            self._buffer, self._buffer_start = (
                self._version().read(prefix, start, end - start),
                self._position,
            )

    def read(self, size: int | None = -1, /) -> bytes:
        """Returns `size` bytes, or fewer at the end. By default it returns all the rest."""
        count = self._available(size)
        if count <= _native.GROUP_BYTES:
            self._fill(count)
        data = self._buffered(count)
        if len(data) < count:
            data = self._version().read(data, self._position + len(data), count - len(data))
        self._position += count
        return data

    def read1(self, size: int = -1, /) -> bytes:
        return self.read(_native.GROUP_BYTES if size < 0 else size)

    def readinto(self, buffer: Any, /) -> int:
        """Reads directly into a contiguous buffer, such as a NumPy array. Returns the number of bytes."""
        view = byte_view(buffer)
        count = self._available(len(view))
        if count <= _native.GROUP_BYTES:
            self._fill(count)
        if prefix := self._buffered(count):
            view[: len(prefix)] = prefix
        if len(prefix) < count:
            self._version().read_into(self._position + len(prefix), view[len(prefix) : count])
        self._position += count
        return count

    def peek(self, size: int = 0, /) -> bytes:
        """Returns some of the next bytes without moving the position."""
        self._fill(self._available(1))
        return self._buffered(max(size, io.DEFAULT_BUFFER_SIZE))

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        origin = {os.SEEK_SET: 0, os.SEEK_CUR: self.tell(), os.SEEK_END: self.size}.get(whence)
        if origin is None or origin + offset < 0:
            raise errors._new("usage", f"cannot seek to offset {offset} (whence: {whence})", self.path)
        self._position = origin + operator.index(offset)
        return self._position

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def close(self) -> None:
        self._opened = None
        self._buffer = b""
        super().close()

    def __reduce__(self) -> tuple[Any, ...]:
        return _new_reader, (), self.__dict__ | {"_opened": None, "_buffer": b""}


def _new_reader() -> Reader:
    return Reader.__new__(Reader)


def byte_view(data: Any) -> memoryview:
    view = memoryview(data)
    return view.cast("B") if view.nbytes else memoryview(b"")


class Sink(Protocol):
    """Where the content of a `Writer` goes."""

    def write(self, data: bytes) -> None: ...
    def commit(self, rest: bytes) -> str | None: ...
    def discard(self, is_abandoned: bool) -> None: ...


class Upload:
    """The sink that executes a put or an append."""

    def __init__(self, channel: Channel, operation: Document, parents: bool) -> None:
        self._channel = channel
        self._operation = operation
        self._parents = parents
        self._stream: _native.Writer | None = None

    def write(self, data: bytes) -> None:
        if not self._stream:
            if self._parents:
                self._channel.make_parents([self._operation["path"]])
            self._stream = self._channel.native.writer(to_json(self._operation))
        self._stream.write(data)

    def commit(self, rest: bytes) -> str:
        if not self._stream:
            return str(self._channel.change(self._operation, [rest], self._parents))
        self._stream.write(rest)
        return self._stream.commit()

    def discard(self, is_abandoned: bool) -> None:
        if self._stream:
            self._stream.discard()


def write_operation(path: str, access: str, if_match: str | None) -> Document:
    """Returns the operation of a file that is opened with "w", "x" or "a"."""
    if if_match is not None and access != "w":
        raise ValueError("if_match needs the mode w")
    if access == "a":
        return {"op": "append", "path": path, "data": ""}
    overwrite = access == "w" and if_match is None
    return {"op": "put", "path": path, "data": "", "overwrite": overwrite, "if_match": if_match}


def check_target(channel: Channel, path: str, access: str, parents: bool) -> int:
    """Fails early if a file cannot be written; its commit checks again. Returns the first position."""
    found = channel.lstat(path)
    if isinstance(found, errors.NotFoundError):
        if not parents:
            checked(channel.lstat(posixpath.dirname(path)))
        return 0
    if isinstance(found, errors.Error):
        raise found
    if access == "x":
        raise errors._new("exists", "it exists already; use the mode w to replace it", path)
    if found["kind"] == "dir":
        raise errors._new("is_dir", "it is a directory; choose another name", path)
    return found["size"] if access == "a" else 0


class Writer(_File):
    """A new version of a file, which appears atomically when it is closed.

    It is discarded if its `with` block raises, if a write has failed, or if it is never closed.
    See `close` for a file that is closed while an exception is handled.

    Attributes:
        path: The file.
        etag: The ETag of the new version, once it is committed.
    """

    mode = "wb"

    def __init__(self, sink: Sink, path: str, position: int = 0) -> None:
        self.path = path
        self.etag: str | None = None
        self._sink = sink
        self._position = position
        self._buffer = bytearray()
        self._pid = os.getpid()
        self._handled_at_open = HandledExceptions()
        self._failure: BaseException | None = None
        self._is_abandoned = False

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        """Adds all bytes of a contiguous buffer, and returns their number."""
        view = byte_view(data)
        if self._is_abandoned:
            return len(view)
        self._ensure_usable()
        try:
            for start in range(0, len(view), FRAME_BYTES):
                self._buffer += view[start : start + FRAME_BYTES]
                if len(self._buffer) >= FRAME_BYTES:
                    self._sink.write(bytes(self._buffer))
                    self._buffer.clear()
        except BaseException as error:
            self._failure = error
            raise
        self._position += len(view)
        return len(view)

    def commit(self) -> None:
        """Makes the content durable and visible, and closes the file, even while an exception is handled."""
        self._ensure_open()
        try:
            self._ensure_usable()
            self.etag = self._sink.commit(bytes(self._buffer))
        except BaseException:
            self.discard()
            raise
        self._finish()

    def discard(self) -> None:
        """Closes the file, and leaves the path as it was."""
        if not self.closed:
            self._finish()
            if self._pid == os.getpid():
                self._sink.discard(self._is_abandoned)

    def close(self) -> None:
        """Commits the file, or raises.

        Wrappers and `finally` blocks call it also after a failure. So it discards the file while an
        exception is handled that was raised since the file was opened. `commit` stores it even then.

        Raises:
            DiscardedError: The file was discarded. At the end of a failed `with` block, the exception of
                that block is raised instead.
        """
        if self.closed:
            return
        # Each failure is also logged, because some libraries ignore the exceptions of `close`.
        exception = sys.exception()
        if self._pid != os.getpid():
            self.discard()
        elif self._is_abandoned:
            self.discard()
            _log.warning("%s: the written data is discarded (the file was never closed)", self.path)
        elif exception is not None and exception not in self._handled_at_open:
            self._discard_during(exception)
        else:
            try:
                self.commit()
            except Exception as error:
                _log.error("a commit has failed: %s", error)
                raise

    def _discard_during(self, exception: BaseException) -> NoReturn:
        # An interrupt or an exit must not become an error that the program handles.
        continues = (
            exception is self._failure
            or not isinstance(exception, Exception)
            or is_leaving_with_block(exception)
        )
        # Its transaction must then fail too, even if a library ignores the error.
        self._is_abandoned = not continues
        self.discard()
        text = f"the written data is discarded (the file was closed during {type(exception).__name__})"
        _log.warning("%s: %s", self.path, text)
        if continues:
            ensure_noticed(exception, self.path)
            raise exception
        hint = (
            "call `commit` or `discard` instead (on `buffer`, for a wrapper), or close it after the handler"
        )
        raise errors._new("discarded", f"{text}; {hint}", self.path) from exception

    def _finish(self) -> None:
        self._buffer.clear()
        self._handled_at_open.clear()
        self._failure = None
        super().close()

    def _ensure_usable(self) -> None:
        self._ensure_open()
        if self._pid != os.getpid():
            raise RuntimeError(f"{self.path}: this upload belongs to the parent process")
        if isinstance(self._failure, errors.Error):
            raise self._failure
        if self._failure:
            text = "the file is incomplete (an earlier write has failed); write it again"
            raise errors._new("failed", text, self.path) from self._failure

    def _dealloc_warn(self, source: object) -> None:
        """A text file or a buffer calls this before it closes this file because it is garbage."""
        self._is_abandoned = True

    def __exit__(self, kind: object, exception: BaseException | None, trace: object) -> None:
        if self.closed or self._pid != os.getpid():
            self.discard()
        elif kind:
            self.discard()
            ensure_noticed(exception, self.path)
        else:
            self.commit()

    def __del__(self) -> None:
        self._is_abandoned = True
        self.close()

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a file that is open for writing cannot be pickled")


class TextWriter(io.TextIOWrapper):
    """A text file that is stored or discarded like its `buffer`, which is a `Writer`."""

    buffer: Writer  # type: ignore[assignment]  # It has no `name`.

    def commit(self) -> None:
        """See `Writer.commit`."""
        self.flush()
        self.buffer.commit()

    def discard(self) -> None:
        """See `Writer.discard`."""
        self.buffer.discard()

    def __exit__(self, kind: object, exception: BaseException | None, trace: object) -> None:
        if not kind and not self.closed:
            self.flush()
        self.buffer.__exit__(kind, exception, trace)


def as_text(file: Any, encoding: str | None, errors: str | None, newline: str | None) -> io.TextIOWrapper:
    wrapper = TextWriter if isinstance(file, Writer) else io.TextIOWrapper
    # Pending text would be flushed by a forked child too.
    return wrapper(file, encoding or "utf-8", errors, newline, write_through=True)
