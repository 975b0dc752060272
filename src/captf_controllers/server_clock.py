"""A clock that shows the time of the API server.

Timeouts, backoffs and the order of events compare the current time with timestamps that Kubernetes wrote. With a local
clock that is ahead, a new Job would be overdue at once. With one that is behind, every retry would be late.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from captf_runtime.clock import Clock

#: A smaller difference is ignored, so that the rounding of the server's time does not make this clock jump.
_TOLERANCE: Final = timedelta(seconds=3)
_COMPARISON_PERIOD: Final = timedelta(seconds=1)


class ServerClock:
    """A `Clock` whose wall time follows the API server. Durations and waits use the local clock. It is thread-safe.

    Args:
        server_time: see `Client.server_time`.
        on_change: called with the seconds by which the local clock is ahead, whenever the correction changes.
    """

    def __init__(
        self,
        local: Clock,
        server_time: Callable[[], tuple[datetime, datetime] | None],
        on_change: Callable[[float], None] = lambda _: None,
    ) -> None:
        self._local = local
        self._server_time = server_time
        self._on_change = on_change
        self._ahead = timedelta()
        self._compared_at = datetime.min.replace(tzinfo=UTC)

    def now(self) -> datetime:
        local = self._local.now()
        # The period is measured in wall time, so that a step of the local clock causes a comparison at once.
        if abs(local - self._compared_at) >= _COMPARISON_PERIOD and (bounds := self._server_time()):
            self._correct(local, *bounds)
            self._compared_at = local
        return local - self._ahead

    def _correct(self, local: datetime, earliest: datetime, latest: datetime) -> None:
        def fits(time: datetime) -> bool:
            return earliest - time <= _TOLERANCE and time - latest <= _TOLERANCE

        if not fits(local - self._ahead):
            self._ahead = timedelta() if fits(local) else local - earliest - (latest - earliest) / 2
            self._on_change(self._ahead.total_seconds())

    def monotonic(self) -> float:
        return self._local.monotonic()

    def wait(self, event: threading.Event, timeout: float | None) -> bool:
        return self._local.wait(event, timeout)

    def wait_condition(self, condition: threading.Condition, timeout: float | None) -> None:
        self._local.wait_condition(condition, timeout)

    def sleep(self, seconds: float, stop: threading.Event | None = None) -> bool:
        return self._local.sleep(seconds, stop)
