"""Makes sure that a program learns when its writes are discarded."""

import dis
import inspect
import sys
import traceback
from collections.abc import Iterator
from types import FrameType, TracebackType

from . import errors

_RESTORE_EXCEPTION = bytes(dis.opmap[name] for name in ("COPY", "POP_EXCEPT", "RERAISE"))


class HandledExceptions:
    """The exceptions that are being handled when a file is opened. They say nothing about its content."""

    def __init__(self) -> None:
        self._known: list[tuple[BaseException, TracebackType | None]] = []
        exception = sys.exception()
        self._handlers = set() if exception is None else set(_running_handlers())
        while exception is not None and not self._is_known(exception):
            self._known.append((exception, exception.__traceback__))
            exception = exception.__context__

    def __contains__(self, exception: BaseException) -> bool:
        # A bare `raise` leaves the exception as it was, but another handler then runs.
        return self._is_known(exception) and self._handlers.issuperset(_running_handlers())

    def _is_known(self, exception: BaseException) -> bool:
        # One that was raised again by name has a longer traceback.
        return any(known is exception and trace is exception.__traceback__ for known, trace in self._known)

    def clear(self) -> None:
        self._known.clear()


def _running_handlers() -> Iterator[tuple[int, int]]:
    """Identifies each `except`, `finally` and `with` block on the stack that is handling an exception.

    CPython's exception table leads from the body of such a handler to the code that restores the
    previous exception: COPY, POP_EXCEPT, RERAISE. Yields the frame's id and the offset of that code.
    """
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        entries = dis.Bytecode(frame.f_code).exception_entries  # type: ignore[attr-defined]
        code = frame.f_code.co_code
        offset = frame.f_lasti
        while entry := next((it for it in entries if it.start <= offset < it.end), None):
            entries.remove(entry)
            # The body of a `try` leads to the start of a handler that is not running.
            has_started = dis.opname[code[offset]] != "PUSH_EXC_INFO"
            offset = entry.target
            if has_started and code[offset : offset + 6 : 2] == _RESTORE_EXCEPTION:
                yield id(frame), offset


def is_leaving_with_block(exception: BaseException) -> bool:
    """Returns whether the caller runs within the `__exit__` of a block that this exception has ended.

    A wrapper does not pass that on to the `close` of its file, so only the interpreter's frames tell.
    """
    running = {frame for frame, _ in traceback.walk_stack(inspect.currentframe())}
    frames = (frame for frame, _ in traceback.walk_tb(exception.__traceback__))
    return any(frame in running and _exits_failed_block(frame) for frame in frames)


def _exits_failed_block(frame: FrameType) -> bool:
    return dis.opname[frame.f_code.co_code[frame.f_lasti]] == "WITH_EXCEPT_START"


def reject_failed_cache_file() -> None:
    """Raises the exception of a failed `with` block if fsspec's cache is uploading the file of that block.

    The cache uploads it in any case; see findings/fsspec-cache-failed-block.sh.
    """
    exception = sys.exception()
    if exception is None:
        return
    cached = None
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code.co_qualname == "LocalTempFile.close":
            cached = frame.f_locals["self"]
        elif not frame.f_globals.get("__name__", "").startswith(("dfs.", "fsspec.", "contextlib")):
            break
    if cached is not None and _exits_failed_block(frame):
        cached.discard()
        ensure_noticed(exception, cached.path)
        raise exception


def ensure_noticed(exception: BaseException | None, path: str | None = None) -> None:
    """Raises if the exception for which a `with` block was discarded would pass for a success."""
    is_clean_exit = isinstance(exception, SystemExit) and exception.code in (None, 0)
    if is_clean_exit or isinstance(exception, GeneratorExit):
        cause = f"{type(exception).__name__} came before the commit"
        raise errors._new("discarded", f"nothing was stored ({cause}); commit it first", path) from exception
