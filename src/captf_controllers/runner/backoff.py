"""Retries with exponential backoff. The runner cannot import the controller library, which has its own."""

from __future__ import annotations

import time
from collections.abc import Callable
from http import HTTPStatus
from typing import TypeVar

from captf_controllers.runner.service_account import ApiError

_FIRST_DELAY = 0.5
_MAX_DELAY = 10.0
_REJECTED = (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)

T = TypeVar("T")


def retry(attempt: Callable[[], T], should_retry: Callable[[ApiError], bool]) -> T:
    """Call `attempt` until it returns. Raise its `ApiError` as soon as `should_retry` returns False for it."""
    delay = _FIRST_DELAY
    while True:
        try:
            return attempt()
        except ApiError as error:
            if not should_retry(error):
                raise
        time.sleep(delay)
        delay = min(2 * delay, _MAX_DELAY)


def for_seconds(seconds: float) -> Callable[[ApiError], bool]:
    """Return a `should_retry` function that allows retries for the given time from now, but not of a rejection."""
    deadline = time.monotonic() + seconds
    return lambda error: error.status not in _REJECTED and time.monotonic() < deadline
