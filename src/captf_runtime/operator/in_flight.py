"""Track the writes that an `async def` handler runs in other threads, because cancelling a task does not stop them."""

from __future__ import annotations

import threading

from captf_runtime.controller import Stopping


class InFlight:
    """A context manager that counts the writes in progress. Entering it after a closing `drain` raises `Stopping`."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._count, self._closed = 0, False

    def __enter__(self) -> None:
        with self._changed:
            if self._closed:
                raise Stopping("the handler was cancelled")
            self._count += 1

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        with self._changed:
            self._count -= 1
            self._changed.notify_all()

    def drain(self, *, close: bool) -> None:
        """Block until no write is in progress. With `close`, reject all writes that have not started."""
        with self._changed:
            self._closed = close
            self._changed.wait_for(lambda: self._count == 0)
