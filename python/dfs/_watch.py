"""Watches."""

import collections
import json
import math
import os
import time
from typing import Any, Self

from . import _native
from ._channel import Channel, checked
from ._results import Event
from .errors import Error


class Watch:
    """An iterator over the changes of a file or directory, from `Client.watch`.

    After an exception, a fork or pickling, it continues behind the last event that it has returned.

    Attributes:
        revision: That position. Pass it to `Client.watch` to continue in another program.
    """

    def __init__(self, channel: Channel, path: str, recursive: bool, revision: str | None) -> None:
        self._channel = channel
        self._path = path
        self._recursive = recursive
        self._is_closed = False
        self._feed: _native.Feed | None = self._start(revision)

    def _start(self, revision: str | None) -> _native.Feed:
        source = {"watch": {"recursive": self._recursive, "revision": revision}}
        feed = self._channel.native.feed(self._path, json.dumps(source))
        self._pid = os.getpid()
        self._pending: collections.deque[str | Error] = collections.deque(feed.next(math.inf) or ())
        self.revision: str = str(json.loads(checked(self._pending.popleft()))["revision"])
        return feed

    def poll(self, timeout: float | None = None) -> Event | None:
        """Returns the next event; None after `timeout` seconds without one, or once the watch is closed.

        Raises:
            HistoryGoneError: The watch is too far behind.
            NotFoundError: The watched path was removed, renamed or replaced.
        """
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        try:
            while not self._is_closed:
                feed = self._feed
                if feed is None or self._pid != os.getpid():
                    feed = self._feed = self._start(self.revision)
                if not self._pending:
                    self._pending.extend(feed.next(max(0, deadline - time.monotonic())) or ())
                if not self._pending:
                    break
                document = json.loads(checked(self._pending.popleft()))
                event = Event._of(document | {"source": document.get("from")}) if "kind" in document else None
                self.revision = str(document["revision"])
                if event:
                    return event
        except BaseException:
            self._feed = None  # It has ended, or its last page may be lost.
            raise
        return None

    def close(self) -> None:
        """Ends the watch. Another thread may call this to end an iteration."""
        self._is_closed = True
        self._feed = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if event := self.poll():
            return event
        raise StopIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __getstate__(self) -> dict[str, Any]:
        return self.__dict__ | {"_feed": None, "_pending": collections.deque()}
