"""The fence: a deadline that stops a process from writing once its leadership may have expired."""

from __future__ import annotations

import math
import os

from captf_runtime.clock import SYSTEM_CLOCK, Clock


class NotLeader(Exception):
    """This process is not the leader, so it must not perform the operation."""


class Fence:
    """Holds the monotonic time until which this process may act as the leader. Thread-safe.

    Only a confirmed Lease renewal extends the time. A process that resumes after a suspension therefore finds the fence
    closed, even before it has contacted the API server.

    Args:
        clock: The source of time.
        leading_until: The monotonic time at which the fence closes. By default it starts closed.
    """

    __slots__ = ("_clock", "_pid", "_until")

    def __init__(self, clock: Clock = SYSTEM_CLOCK, *, leading_until: float = -math.inf) -> None:
        self._clock = clock
        self._pid = os.getpid()
        self._until = leading_until

    @classmethod
    def open(cls) -> Fence:
        """Return a `Fence` whose leadership check always passes, for programs without leader election."""
        return cls(leading_until=math.inf)

    @property
    def leading_until(self) -> float:
        """The monotonic time until which this process may act as the leader."""
        return self._until

    @property
    def is_open(self) -> bool:
        """Whether this process may act as the leader now."""
        return self._clock.monotonic() < self._until

    def check(self) -> None:
        """Raise `NotLeader` unless this process may act as the leader now."""
        if self.is_open:
            return
        if os.getpid() != self._pid:
            raise NotLeader(
                "this process is not the leader: a forked worker does not see its parent renew the Lease, so "
                "return the worker's result and send the request from the parent"
            )
        raise NotLeader("this process is not the leader")

    def extend(self, leading_until: float) -> None:
        """Allow this process to act as the leader until the given monotonic time, after a Lease renewal."""
        self._pid = os.getpid()
        self._until = leading_until

    def close(self) -> None:
        """End this process's permission to act as the leader, so that `check` raises from now on."""
        self._until = -math.inf
