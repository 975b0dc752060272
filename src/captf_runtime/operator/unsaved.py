"""Repeat the write of a finished handler's result until the API server has stored it.

A handler may have ordered something whose ID is only in its result. Handlers that start meanwhile see that result.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from captf_runtime.client import NotFound
from captf_runtime.controller import Controller, Request
from captf_runtime.log import get_logger
from captf_runtime.operator.dependencies import Dependencies
from captf_runtime.operator.failures import is_temporary
from captf_runtime.queue import WorkQueue
from captf_runtime.threads import start_thread

_SHUTDOWN_RETRY_DELAY: Final = 0.2
_logger = get_logger(__name__)


class FailedWrites:
    """Repeats the last failed write of each object of one kind, with exponential backoff.

    During a shutdown, it runs after the handlers have ended and before the Lease is released.

    Args:
        controller: The controller of the kind. It reconciles an object after its write is stored or rejected.
        shutdown_timeout: The seconds of a shutdown after which no further write starts.
    """

    name = "failed-writes"

    def __init__(self, dependencies: Dependencies, controller: Controller, shutdown_timeout: float) -> None:
        self._dependencies = dependencies
        self._controller = controller
        self._shutdown_timeout = shutdown_timeout
        self._lock = threading.Lock()
        self._writes: dict[Request, Callable[[], None]] = {}
        self._queue: WorkQueue[Request] = WorkQueue(clock=dependencies.clock)

    def add(self, request: Request, write: Callable[[], None]) -> None:
        """Repeat a write. It replaces the earlier write for the object, and keeps its backoff."""
        with self._lock:
            if request not in self._writes:
                self._queue.add(request)
            self._writes[request] = write

    def __contains__(self, request: Request) -> bool:
        return request in self._writes

    def run(self, stop: threading.Event) -> None:
        """Repeat the writes until shortly after `stop` is set."""
        metrics = self._dependencies.metrics
        worker = start_thread(self.name, self._repeat_when_due, metrics=metrics, stop=stop, restart=True)
        stop.wait()
        self._queue.shutdown()
        worker.join()
        deadline = time.monotonic() + self._shutdown_timeout

        def has_time() -> bool:
            return time.monotonic() < deadline and self._dependencies.fence.is_open

        while self._writes and has_time():
            for request in [*self._writes]:
                if has_time():
                    self._repeat(request)
            if self._writes:
                time.sleep(_SHUTDOWN_RETRY_DELAY)
        for request in [*self._writes]:
            _logger.error(
                "the result of a handler was not stored: the next leader repeats it", **request._asdict()
            )

    def _repeat_when_due(self) -> None:
        while item := self._queue.get():
            if self._repeat(item.key):
                self._queue.forget(item.key)
            else:
                self._queue.add_rate_limited(item.key)
            self._queue.done(item.key)

    def _repeat(self, request: Request) -> bool:
        """Attempt the write for an object. Return whether no write remains for it."""
        with self._lock:  # `add` enqueues the request before it records the write.
            write = self._writes[request]
        try:
            with suppress(NotFound):
                write()
        except Exception as error:  # noqa: BLE001 - logged, and the reconcile below reports a lasting error
            name = self._controller.name
            self._dependencies.metrics.reconcile_errors.labels(name).inc()
            _logger.error(
                "cannot store the result of a handler", controller=name, err=error, **request._asdict()
            )
            if is_temporary(error):
                return False
        with self._lock:
            if self._writes[request] is not write:
                return False
            del self._writes[request]
        self._controller.enqueue(request)
        return True
