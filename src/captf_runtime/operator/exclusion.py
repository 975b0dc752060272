"""Keep the reconcile handler and the timers of one object from overlapping, without blocking a worker."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from captf_runtime.clock import Clock
from captf_runtime.controller import Controller, Request, Result

RESERVATION: Final = 1.0
"""The seconds for which a released object is reserved for the handler that has waited longest.

Without a reservation, an object that is reconciled continuously would never run its timers. Without a limit, the
object would not be reconciled while all workers of a timer are busy with other objects.
"""


class Exclusion:
    """A non-blocking, first-come-first-served lock on one object. Thread-safe."""

    __slots__ = ("_clock", "_held", "_lock", "_reserved_until", "_waiting")

    def __init__(self, clock: Clock) -> None:
        self._clock, self._lock = clock, threading.Lock()
        self._held, self._reserved_until = False, 0.0
        self._waiting: dict[str, Callable[[float], None]] = {}

    def try_acquire(self, handler: str, enqueue: Callable[[float], None]) -> bool:
        """Acquire the lock for a handler and return True, or return False immediately.

        After False, `enqueue` is called with the delay in seconds after which the handler must try again.
        """
        with self._lock:
            if self._held:
                self._waiting[handler] = enqueue
                return False
            first = next(iter(self._waiting), handler)
            if first != handler and (reserved := self._reserved_until - self._clock.monotonic()) > 0:
                self._waiting[handler] = enqueue
                enqueue(reserved)
                return False
            self._waiting.pop(first, None)  # If its reservation has expired, it is still in its work queue.
            self._waiting.pop(handler, None)
            self._held = True
            return True

    def release(self) -> None:
        """Release the lock, and enqueue the handlers that wait for it."""
        with self._lock:
            self._held = False
            if self._waiting:
                self._reserved_until = self._clock.monotonic() + RESERVATION
                for enqueue in self._waiting.values():
                    enqueue(0)


def keep_backoff(controller: Controller, request: Request) -> Result | None:
    """Return the result of a request that could not acquire the lock. A plain success would reset its backoff."""
    return Result(requeue=True) if controller.queue.failures(request) else None
