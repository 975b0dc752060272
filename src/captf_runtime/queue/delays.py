"""Requeue delay policies. They keep no state, so a restart of the process does not change any delay."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from captf_runtime.backoff import exponential

__all__ = ["FixedPolicy", "JitterPolicy", "RetryPolicy", "jitter_ns", "shortest"]

#: The jitter of an interval is less than the interval divided by this number.
JITTER_DIVISOR: Final = 10

_FNV_OFFSET_BASIS: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_UINT64: Final = 0xFFFFFFFFFFFFFFFF
_NS_PER_SECOND: Final = 1_000_000_000


def jitter_ns(uid: str, interval_ns: int) -> int:
    """Return a deterministic jitter in nanoseconds, from 0 up to but excluding a tenth of the interval.

    The jitter is the 64-bit FNV-1a hash of the UID, modulo a tenth of the interval. Objects that were created together
    are therefore requeued at different times, and each keeps its jitter across restarts.

    Args:
        uid: The UID of the object. An empty UID gives 0.
        interval_ns: The interval in nanoseconds. A value below 10 gives 0.
    """
    spread = interval_ns // JITTER_DIVISOR
    if not uid or spread <= 0:
        return 0
    digest = _FNV_OFFSET_BASIS
    for byte in uid.encode():
        digest = ((digest ^ byte) * _FNV_PRIME) & _UINT64
    return digest % spread


def shortest(delays: Iterable[float]) -> float:
    """Return the shortest positive delay, or 0 if there is none. Use it to combine several requeue reasons."""
    return min((delay for delay in delays if delay > 0), default=0.0)


@dataclass(frozen=True, slots=True)
class FixedPolicy:
    """A constant requeue delay, in seconds."""

    name: str
    seconds: float

    def delay(self) -> float:
        """Return the delay in seconds."""
        return self.seconds


@dataclass(frozen=True, slots=True)
class JitterPolicy:
    """A requeue delay in seconds, plus up to 10% jitter that is derived from the object's UID."""

    name: str
    seconds: int

    def delay(self, uid: str) -> float:
        """Return the delay in seconds for the object with this UID."""
        return self.delay_ns(uid) / _NS_PER_SECOND

    def delay_ns(self, uid: str) -> int:
        """Return the exact delay in nanoseconds for the object with this UID."""
        interval = self.seconds * _NS_PER_SECOND
        return interval + jitter_ns(uid, interval)


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Exponential backoff that starts at `first` seconds and doubles with each consecutive failure, up to `cap`.

    The caller supplies the number of failures and the time of the last one, typically from the object's status. A
    restart of the process therefore neither shortens nor lengthens the wait.
    """

    name: str
    first: float
    cap: float

    def delay(self, n: int, limit: int | None = None) -> float:
        """Return the seconds between the n-th consecutive failure and the next attempt.

        Args:
            n: The number of consecutive failures, at least 1.
            limit: The number of failures that the caller keeps a record of, if limited. Once `n` reaches it, the true
                count is unknown, so the delay is `cap`.

        Raises:
            ValueError: `n` is less than 1.
        """
        if n < 1:
            raise ValueError(f"n: the number of consecutive failures must be at least 1, got {n}")
        if limit is not None and n >= max(limit, 1):
            return self.cap
        return float(exponential(n - 1, base=self.first, cap=self.cap))

    def remaining(self, n: int, last_failure: datetime, now: datetime, limit: int | None = None) -> float:
        """Return the seconds until the next attempt is due: 0 if it is due, otherwise from 1 up to `delay(n)`.

        The upper bound holds even if clock skew puts `last_failure` in the future.

        Args:
            n, limit: See `delay`.
            last_failure: The timezone-aware time of the n-th failure.
            now: The current timezone-aware time.

        Raises:
            ValueError: `n` is less than 1.
        """
        delay = self.delay(n, limit)
        left = delay - (now - last_failure).total_seconds()
        if left <= 0:
            return 0.0
        return min(max(left, 1.0), delay)
