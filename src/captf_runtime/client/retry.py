"""Retry policies for API requests.

A read is retried after any transient failure. A write is retried only if the server certainly did not execute it.
After an ambiguous failure the error is raised, because only the caller can check whether the write took effect.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TypeVar

from tenacity import RetryCallState, Retrying, retry_if_exception, stop_after_attempt

from captf_runtime.backoff import exponential
from captf_runtime.client.errors import (
    ApiError,
    Conflict,
    InternalError,
    ServiceUnavailable,
    Stopped,
    Timeout,
    TooManyRequests,
    TransportError,
)
from captf_runtime.clock import SYSTEM_CLOCK, Clock

T = TypeVar("T")

ATTEMPTS = 5
FIRST_DELAY, LONGEST_DELAY = 0.2, 5.0
LONGEST_RETRY_AFTER = 30.0

CONFLICT_ATTEMPTS = 5
CONFLICT_DELAY, CONFLICT_JITTER = 0.01, 0.1


def is_retryable(error: BaseException, *, write: bool) -> bool:
    """Return whether it is safe and useful to retry a request that failed with `error`."""
    if isinstance(error, Stopped):
        return False
    if isinstance(error, TransportError):
        return not (write and error.ambiguous)
    if isinstance(error, TooManyRequests | ServiceUnavailable):
        # A 502 comes from a proxy, so the API server may have executed the request.
        return not write or (error.retry_after is not None and error.code in (429, 503))
    return not write and isinstance(error, InternalError | Timeout)


def retry_delay(attempt: int, error: BaseException | None, draw: Callable[[float, float], float]) -> float:
    """Return the seconds to wait after the `attempt`-th failure, counting from 1.

    The delay is exponential backoff with full jitter. Its upper bound starts at 0.2 seconds and doubles up to 5. If
    the response has a `Retry-After`, the delay is at least that long, up to 30 seconds.
    """
    backoff = draw(0.0, exponential(attempt - 1, base=FIRST_DELAY, cap=LONGEST_DELAY))
    if isinstance(error, ApiError) and error.retry_after is not None:
        return max(backoff, min(float(error.retry_after), LONGEST_RETRY_AFTER))
    return backoff


def call_with_retries(
    attempt: Callable[[], T],
    *,
    write: bool,
    sleep: Callable[[float, ApiError], bool],
    remaining: Callable[[], float],
) -> T:
    """Call `attempt` up to five times, retrying the failures that `is_retryable` allows.

    Args:
        attempt: Sends the request once.
        write: Whether the request modifies state.
        sleep: Waits the given seconds after the given error. Returns True if a shutdown interrupted the wait.
        remaining: Returns the seconds left for the whole call.

    Raises:
        ApiError: The last error, if it is not retryable, the attempts or the time ran out, or the client stopped.
    """

    def is_exhausted(state: RetryCallState) -> bool:
        return state.attempt_number == ATTEMPTS or state.upcoming_sleep >= remaining()

    def pause(state: RetryCallState) -> None:
        error = _error_of(state)
        if isinstance(error, ApiError) and sleep(state.upcoming_sleep, error):
            raise error

    def policy() -> Retrying:
        return Retrying(
            wait=lambda state: retry_delay(state.attempt_number, _error_of(state), random.uniform),
            stop=is_exhausted,
            before_sleep=pause,
            sleep=lambda _seconds: None,  # `pause` sleeps, because this hook does not get the error.
        )

    return _retry(attempt, lambda error: is_retryable(error, write=write), policy)


def retry_on_conflict(
    fn: Callable[[], T],
    *,
    clock: Clock = SYSTEM_CLOCK,
    draw: Callable[[float, float], float] = random.uniform,
) -> T:
    """Run a read-modify-write function and retry it on resourceVersion conflicts.

    `fn` is called up to five times, 10 to 11 ms apart. Any other error is raised immediately. That includes
    conflicts that a fresh read cannot resolve: a failed precondition or a server-side apply conflict.

    Args:
        fn: Reads the object with an uncached client, modifies it and writes it.
        clock: The source of time for the delays.
        draw: The source of jitter, with the signature of `random.uniform`.

    Returns:
        The return value of `fn`.

    Raises:
        Conflict: All five attempts conflicted.
    """

    def sleep(seconds: float) -> None:
        clock.sleep(seconds)

    def policy() -> Retrying:
        return Retrying(
            wait=lambda _state: CONFLICT_DELAY + draw(0.0, CONFLICT_JITTER * CONFLICT_DELAY),
            stop=stop_after_attempt(CONFLICT_ATTEMPTS),
            sleep=sleep,
        )

    return _retry(fn, lambda error: isinstance(error, Conflict) and error.kind == "resource-version", policy)


def _retry(
    fn: Callable[[], T], should_retry: Callable[[BaseException], bool], policy: Callable[[], Retrying]
) -> T:
    """Call `fn`, and follow the policy once it has failed with an error that `should_retry` accepts.

    The first attempt runs without tenacity, whose bookkeeping is a noticeable part of a request's CPU time. A
    `Retrying` is also a reference cycle, which keeps the request's data in memory until the next garbage collection.
    """
    try:
        return fn()
    except ApiError as error:
        if not should_retry(error):
            raise
        first_failure = [error]

    def resume() -> T:
        if first_failure:
            raise first_failure.pop()  # The policy must count that attempt, and wait after it.
        return fn()

    return policy().copy(retry=retry_if_exception(should_retry), reraise=True)(resume)


def _error_of(state: RetryCallState) -> BaseException | None:
    return state.outcome.exception() if state.outcome else None
