"""Makes sure that a program learns when its writes are discarded."""

import dis
import inspect
import sys
import traceback
from types import FrameType, TracebackType

from . import errors


class HandledExceptions:
    """The exceptions that are being handled when a file is opened. They say nothing about its content."""

    def __init__(self) -> None:
        self._known: list[tuple[BaseException, TracebackType | None, bool]] = []
        exception = sys.exception()
        while exception is not None and exception not in self:
            self._known.append((exception, exception.__traceback__, is_leaving_with_block(exception)))
            exception = exception.__context__

    def __contains__(self, exception: BaseException) -> bool:
        for known, trace, was_leaving in self._known:
            # One that was raised again has a longer traceback, unless a bare `raise` did that.
            if known is exception and trace is exception.__traceback__:
                return was_leaving or not is_leaving_with_block(exception)
        return False

    def clear(self) -> None:
        self._known.clear()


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
        elif not frame.f_globals.get("__name__", "").startswith(("dfs.", "fsspec.")):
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
