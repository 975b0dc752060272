"""Report the handlers that run for too long, and keep those that exceed their timeout from blocking other objects."""

from __future__ import annotations

import threading
import time
from typing import Final, Protocol

from captf_runtime.controller import Controller
from captf_runtime.log import get_logger

STUCK_AFTER: Final = 120.0
"""The real seconds after which a handler without a timeout is reported."""

_POLL: Final = 0.5
_logger = get_logger(__name__)


class Call(Protocol):
    """A running handler. `Invocation` implements it."""

    timeout: float | None

    @property
    def is_overdue(self) -> bool: ...
    def report_timeout(self, worker: threading.Thread) -> None: ...
    def report_stuck(self, seconds: float) -> None: ...


class Watchdog:
    """Checks the running reconcile, finalize and timer handlers of an operator. It reports each call at most once.

    Attributes:
        controllers: The controllers whose workers call the handlers.
    """

    name = "handler-watchdog"
    needs_leader = True

    def __init__(self) -> None:
        self.controllers: list[Controller] = []
        self._calls: dict[Call, tuple[threading.Thread, float]] = {}

    def watch(self, call: Call) -> None:
        """Record that the current thread starts a handler."""
        self._calls[call] = (threading.current_thread(), time.monotonic())

    def forget(self, call: Call) -> None:
        """Stop checking a handler."""
        self._calls.pop(call, None)

    def run(self, stop: threading.Event) -> None:
        """Check the handlers until `stop` is set."""
        while not stop.wait(_POLL):
            self._check_all()  # In a method, so that no local variable keeps a finished call alive.

    def _check_all(self) -> None:
        for call, (worker, started) in self._calls.copy().items():
            try:
                self._check(call, worker, time.monotonic() - started)
            except Exception as error:  # noqa: BLE001 - a failed report must not stop the operator
                _logger.error("cannot report a handler that is stuck", err=error)

    def _check(self, call: Call, worker: threading.Thread, seconds: float) -> None:
        if call.is_overdue:
            self.forget(call)
            for controller in self.controllers:
                controller.replace_worker(worker)
            call.report_timeout(worker)
        elif call.timeout is None and seconds >= STUCK_AFTER:
            self.forget(call)
            call.report_stuck(seconds)
