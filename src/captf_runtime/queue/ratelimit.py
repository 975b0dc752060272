"""The rate limiter of a work queue: exponential backoff per key, and an optional overall token bucket."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Generic, TypeVar

from captf_runtime.backoff import exponential

__all__ = ["RateLimiter", "RateLimits"]

K = TypeVar("K", bound=Hashable)


@dataclass(frozen=True, slots=True)
class RateLimits:
    """The settings of a work queue's rate limiter.

    Args:
        base: The delay after the first failure of a key, in seconds. It doubles with each further failure.
        cap: The maximum delay, in seconds.
        forget_after: Seconds without a failure after which a key's failure count is reset.
        rate: The maximum retries per second across all keys, or None for no limit.
        burst: The number of retries that are allowed at once before `rate` applies.
        rate_at_cap: The maximum retries per second of keys that keep failing, or None for no limit. With more than
            `cap * rate_at_cap` failing keys, the maximum delay grows with their number. Unlike `rate`, this never
            delays the first retries of another key.

    Raises:
        ValueError: A value is out of range.
    """

    base: float = 0.005
    cap: float = 1000.0
    forget_after: float = 7200.0
    rate: float | None = None
    burst: int = 100
    rate_at_cap: float | None = None

    def __post_init__(self) -> None:
        if self.base <= 0 or self.cap < self.base:
            raise ValueError(f"base, cap: need 0 < base <= cap, got {self.base} and {self.cap}")
        if self.rate is not None and (self.rate <= 0 or self.burst < 1):
            raise ValueError(f"rate, burst: need rate > 0 and burst >= 1, got {self.rate} and {self.burst}")
        if self.rate_at_cap is not None and self.rate_at_cap <= 0:
            raise ValueError(f"rate_at_cap: need a value above 0, got {self.rate_at_cap}")


class RateLimiter(Generic[K]):
    """Computes the retry delays of one queue. Not thread-safe: the queue calls it under its own lock.

    A delay is the longer of the key's exponential backoff and the wait for the overall token bucket. Failure counts
    expire after `forget_after` seconds, but their number is not limited.
    """

    def __init__(self, limits: RateLimits) -> None:
        self._limits = limits
        # The failure count and the time of the last failure for each key, ordered by that time.
        self.failing: OrderedDict[K, tuple[int, float]] = OrderedDict()
        self._tokens = float(limits.burst)
        self._refilled: float | None = None

    def when(self, key: K, now: float) -> float:
        """Record a failure of `key` and return the seconds to wait before retrying it."""
        self._expire(now)
        failures = self.failing.pop(key, (0, 0.0))[0]
        self.failing[key] = (failures + 1, now)
        cap = self._limits.cap
        if self._limits.rate_at_cap is not None:
            cap = max(cap, len(self.failing) / self._limits.rate_at_cap)
        delay = exponential(failures, base=self._limits.base, cap=cap)
        return max(delay, self._reserve(now))

    def forget(self, key: K) -> None:
        """Reset the failure count of `key`."""
        self.failing.pop(key, None)

    def failures(self, key: K, now: float) -> int:
        """Return the number of consecutive failures of `key`."""
        self._expire(now)
        return self.failing.get(key, (0, 0.0))[0]

    def _expire(self, now: float) -> None:
        while self.failing:
            key, (_, last) = next(iter(self.failing.items()))
            if now - last <= self._limits.forget_after:
                return
            del self.failing[key]

    def _reserve(self, now: float) -> float:
        # The token count may become negative. The caller then waits until its reserved token has been refilled.
        if self._limits.rate is None:
            return 0.0
        if self._refilled is not None:
            earned = (now - self._refilled) * self._limits.rate
            self._tokens = min(self._tokens + earned, float(self._limits.burst))
        self._refilled = now
        self._tokens -= 1.0
        return max(0.0, -self._tokens / self._limits.rate)
