"""How long the request of a thread may still take, for all that it waits on.

A request waits in many places: for a name to be looked up, for an address to answer, for a handshake, for each
piece of an answer, for a plugin to hand out a token. The transport says once how much time is left
(`limited`), and every such place asks (`seconds_left`): so no number of short waits adds up to a long one.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from captf_runtime.clock import SYSTEM_CLOCK
from captf_runtime.threads import ManagedThread

# A wait that no socket wakes looks at the time left, and so at the stop signal, this often, in seconds.
_SLICE: Final = 0.1

_numbers = itertools.count()


class _Limit(threading.local):
    left: Callable[[], float] | None = None


_limit = _Limit()


@contextmanager
def limited(left: Callable[[], float]) -> Iterator[None]:
    """Within the block this thread's waits keep to `left`: seconds that remain, 0 or less when it is over."""
    before, _limit.left = _limit.left, left
    try:
        yield
    finally:
        _limit.left = before


def countdown(seconds: float) -> Callable[[], float]:
    """What is left of `seconds` from now on. In real time, as the timeouts of sockets are."""
    end = SYSTEM_CLOCK.monotonic() + seconds
    return lambda: end - SYSTEM_CLOCK.monotonic()


def seconds_left() -> float:
    """Seconds that the request of this thread may still take; infinite outside of one."""
    return math.inf if _limit.left is None else _limit.left()


class Errand:
    """A call that nothing can interrupt, made on a thread of its own, so that whoever wants its outcome need not
    wait for it to the end. Any number of threads may wait for the same errand.

    The thread ends when the call does: what is called has to have a limit of its own.

    Args:
        component: the thread is named `<component>-<n>`.
        what: what the call is, for the error of who has waited too long.
    """

    def __init__(self, call: Callable[[], None], component: str, what: str) -> None:
        self._what = what
        self._failure: Exception | None = None
        self._thread = ManagedThread(lambda: self._run(call), f"{component}-{next(_numbers)}")
        self._thread.start()

    @property
    def over(self) -> bool:
        """True once the call has ended."""
        return self._thread.ended.is_set()

    def wait(self) -> None:
        """Wait for the end of the call as long as the request of this thread may take.

        Raises:
            TimeoutError: it did not come in time.
            Whatever the call raised.
        """
        while not self._thread.ended.wait(min(max(seconds_left(), 0.0), _SLICE)):
            if seconds_left() <= 0:
                raise TimeoutError(f"{self._what} takes too long")
        if self._failure is not None:
            raise self._failure

    def _run(self, call: Callable[[], None]) -> None:
        try:
            call()
        except Exception as error:  # noqa: BLE001 - raised where it is waited for
            self._failure = error
