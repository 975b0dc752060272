"""Remembers each pool's consecutive complete checks while they miss resources.

An incomplete check ends a series, because a host that reboots can respond "not found" while it stops, and again while
it starts. So do a pause and a restart of the manager, during which anything may have happened.
"""

from __future__ import annotations

import threading
from datetime import datetime

from cachetools import LRUCache

from captf_controllers.missing.release import CheckSeries


class CheckSeriesStore:
    """The series by the UID of their pool. It is thread-safe and uses bounded memory."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._series: LRUCache[str, CheckSeries] = LRUCache(4096)

    def get(self, uid: str) -> CheckSeries | None:
        with self._lock:
            return self._series.get(uid)

    def add(self, uid: str, started: datetime, now: datetime) -> None:
        """Add a complete check whose result has just been read. Adding it again changes nothing."""
        with self._lock:
            earlier = self._series.get(uid)
            first = (
                earlier.first if earlier else now.replace(microsecond=0)
            )  # A Job's times are whole seconds.
            self._series[uid] = CheckSeries(first, started)

    def end(self, uid: str) -> None:
        with self._lock:
            self._series.pop(uid, None)
