"""Request instrumentation. A client reports each request to its observer, such as `RequestMetrics`."""

from __future__ import annotations

import threading
from functools import cache
from typing import TYPE_CHECKING, Final, Protocol

from captf_runtime.forks import reset_in_child

if TYPE_CHECKING:  # A client without metrics does not import prometheus_client.
    from captf_runtime.metrics import Metrics

_LOCK_CHECK_SECONDS: Final = 1.0

NO_RESPONSE = "<error>"
"""The `code` that is reported for a request that received no HTTP response."""


class RequestObserver(Protocol):
    """Receives every HTTP request of a client. Implementations must be thread-safe and fast, and must not raise."""

    def request(self, *, method: str, verb: str, host: str, code: str, seconds: float) -> None:
        """Record a finished attempt.

        Args:
            method: The HTTP method.
            verb: The Kubernetes verb, such as get, list, watch, create, update, patch or delete.
            host: The host and port of the server.
            code: The HTTP status code, or `<error>` if there was no response.
            seconds: The time until the last byte of the response, or until the headers of a watch.
        """
        ...

    def retry(self, *, verb: str, host: str, code: str) -> None:
        """Record that an attempt that failed with `code` will be retried."""
        ...


class SilentObserver:
    """An observer that records nothing."""

    __slots__ = ()

    def request(self, *, method: str, verb: str, host: str, code: str, seconds: float) -> None:
        """Do nothing."""

    def retry(self, *, verb: str, host: str, code: str) -> None:
        """Do nothing."""


SILENT = SilentObserver()


class RequestMetrics:
    """An observer that records requests in the `rest_client_*` metrics.

    It records nothing in a forked child if another thread had locked one of these metrics during the fork.
    """

    def __init__(self, metrics: Metrics) -> None:
        # Cache the label lookups, which cost more than updating the metrics.
        self._requests = cache(metrics.rest_requests.labels)
        self._duration = cache(metrics.rest_duration.labels)
        self._retries = metrics.rest_retries.labels
        self._families = (metrics.rest_requests, metrics.rest_duration, metrics.rest_retries)
        self._is_unlocked = True
        self._needs_check = False
        reset_in_child(self._reset_after_fork)

    def _reset_after_fork(self) -> None:
        self._is_unlocked = False
        self._needs_check = True

    def _can_record(self) -> bool:
        """Return whether the metrics are unlocked. A thread checks that once after a fork, because it may block."""
        if self._needs_check:
            self._needs_check = False
            check = threading.Thread(target=self._check_locks, name="metrics-check", daemon=True)
            check.start()
            check.join(_LOCK_CHECK_SECONDS)
        return self._is_unlocked

    def _check_locks(self) -> None:
        for family in self._families:
            family.collect()  # It acquires every lock of the metric.
        self._is_unlocked = True

    def request(self, *, method: str, verb: str, host: str, code: str, seconds: float) -> None:
        """Count the attempt and record its duration."""
        if self._can_record():
            self._requests(code, method, host).inc()
            self._duration(verb, host).observe(seconds)

    def retry(self, *, verb: str, host: str, code: str) -> None:
        """Count the retry."""
        if self._can_record():
            self._retries(code, verb, host).inc()
