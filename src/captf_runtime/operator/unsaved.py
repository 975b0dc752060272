"""Keep the result of a finished handler until the API server has stored it.

A handler may have ordered something whose ID is only in its result. After a temporary error, the operator therefore
repeats the write instead of the handler, and starts no handler for the object until the write has succeeded.
The exception is the finalize handler: it gets the result from memory, so that a deletion does not depend on the write.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from captf_runtime.client import ApiError, Conflict, NotFound, TooManyRequests, TransportError, Unauthorized
from captf_runtime.controller import NotLeader, Request, Stopping
from captf_runtime.log import get_logger
from captf_runtime.objects import Object
from captf_runtime.operator.failures import is_rbac_denial
from captf_runtime.operator.object_state import ObjectState, UnsavedResult

#: The API server passes on these errors of etcd with status 500, although a retry cannot succeed.
_TOO_LARGE: Final = ("request is too large", "larger than max")
_RETRY_DELAY: Final = 0.2
_logger = get_logger(__name__)


def is_temporary(error: Exception) -> bool:
    """Return whether a write that failed with this error can succeed later with the same content."""
    if isinstance(error, (Conflict, TooManyRequests, TransportError, Unauthorized, Stopping, NotLeader)):
        return True
    return is_rbac_denial(error) or (
        isinstance(error, ApiError)
        and error.code >= 500
        and not any(text in error.message for text in _TOO_LARGE)
    )


def store_unsaved(state: ObjectState) -> None:
    """Repeat the failed writes of an object in order, and raise the first error. A rejected write is dropped.

    The caller must hold the exclusion of the object.
    """
    while state.unsaved:
        try:
            with suppress(NotFound):
                state.unsaved[0].write()
        except Exception as error:
            if not is_temporary(error):
                del state.unsaved[0]
            raise
        del state.unsaved[0]


def with_unsaved(obj: Object, results: Iterable[UnsavedResult]) -> Object | None:
    """Return the object as it would be with the results stored, or None if that is unknown."""
    for result in results:
        if (changed := result.preview(obj)) is None:
            return None
        obj = changed
    return obj


class FinalWrites:
    """Stores the remaining results during a shutdown, after the handlers have ended and before the Lease is released.

    Args:
        states: Returns the state of each object of one kind.
        timeout: The seconds after which no further write starts.
    """

    name = "final-writes"

    def __init__(self, states: Callable[[], Mapping[Request, ObjectState]], timeout: float) -> None:
        self._states = states
        self._timeout = timeout

    def run(self, stop: threading.Event) -> None:
        """Wait for `stop`, and then write the results."""
        stop.wait()
        deadline = time.monotonic() + self._timeout
        with suppress(NotLeader):
            while (unsaved := self._unsaved()) and time.monotonic() < deadline:
                for state in unsaved.values():
                    if time.monotonic() < deadline:
                        with suppress(ApiError, Stopping):
                            store_unsaved(state)
                time.sleep(_RETRY_DELAY)
        for request in self._unsaved():
            _logger.error(
                "the result of a handler was not stored: the next leader repeats it", **request._asdict()
            )

    def _unsaved(self) -> dict[Request, ObjectState]:
        return {request: state for request, state in self._states().items() if state.unsaved}
