"""A lock for short, heavily contended critical sections.

A plain `threading.Lock` suffers from the lock convoy effect under the GIL. The kernel hands the lock to a sleeping
thread that does not hold the GIL. The running thread then blocks on its next acquisition, so every critical
section costs a context switch. One such lock in the path of every reconcile is enough to limit throughput.
"""

from __future__ import annotations

import threading
import time
from typing import Final

__all__ = ["YieldingLock"]

_YIELDS: Final = 1000


class YieldingLock:
    """A non-reentrant lock that prefers the running thread to sleeping threads.

    If the lock is held, the thread releases the GIL and tries again when it is next scheduled. After 1,000 failed
    attempts it blocks as it would on a plain lock. Do not perform blocking I/O while holding this lock.
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def condition(self) -> threading.Condition:
        """Return a new condition variable that is bound to this lock."""
        return threading.Condition(self._lock)

    def __enter__(self) -> None:
        attempts = 0
        while not self._lock.acquire(attempts == _YIELDS):
            attempts += 1
            time.sleep(0)

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        self._lock.release()
