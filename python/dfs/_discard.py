"""Makes sure that a program learns when its writes are discarded."""

import dis
import inspect
import sys
import traceback
from types import TracebackType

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
    return any(
        frame in running and dis.opname[frame.f_code.co_code[frame.f_lasti]] == "WITH_EXCEPT_START"
        for frame, _ in traceback.walk_tb(exception.__traceback__)
    )


def ensure_noticed(exception: BaseException | None, path: str | None = None) -> None:
    """Raises if the exception for which a `with` block was discarded would pass for a success."""
    is_clean_exit = isinstance(exception, SystemExit) and exception.code in (None, 0)
    if is_clean_exit or isinstance(exception, GeneratorExit):
        cause = f"{type(exception).__name__} has ended the `with` block"
        raise errors._new("discarded", f"nothing was stored ({cause}); leave it first", path) from exception
