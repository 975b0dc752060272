"""A pure function that decides how to requeue and count a request, given the result of its reconcile."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from captf_runtime.client.errors import ApiError, Conflict, Stopped
from captf_runtime.controller.context import ReconcileTimeout, Stopping
from captf_runtime.controller.reconciler import ReconcileError, Result, TerminalError
from captf_runtime.election.fence import NotLeader

__all__ = ["CONFLICTS_IN_A_ROW", "Outcome", "outcome_of"]

CONFLICTS_IN_A_ROW: Final = 10
"""The number of consecutive conflicts at which they start to count as errors instead of ordinary races."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How to requeue and count a request after its reconcile.

    Attributes:
        queue: "drop" does nothing, because the process is stopping or is not the leader. "forget" resets the
            backoff. "after" resets the backoff and requeues after `delay`. "limit" requeues with exponential backoff.
        label: The `result` label of the reconcile counter, or None if the reconcile is not counted.
        delay: The requeue delay in seconds, for "after".
        terminal: Whether to count a terminal error.
        panic: Whether to count an unexpected exception.
        conflict: Whether the reconcile failed with a resourceVersion conflict.
    """

    queue: Literal["drop", "forget", "after", "limit"]
    label: Literal["error", "requeue", "requeue_after", "success"] | None
    delay: float = 0.0
    terminal: bool = False
    panic: bool = False
    conflict: bool = False


_SUCCESS: Final = Outcome("forget", "success")
_REQUEUE: Final = Outcome("limit", "requeue")
_ERROR: Final = Outcome("limit", "error")
_PANIC: Final = Outcome("limit", "error", panic=True)
_TERMINAL: Final = Outcome("forget", "error", terminal=True)
_DROP: Final = Outcome("drop", None)


def outcome_of(
    end: Result | BaseException | None, *, stopping: bool, conflicts: int, leading: bool = False
) -> Outcome:
    """Decide from the result or exception of a reconcile how to requeue the object and which metrics to count.

    Args:
        end: The value that the reconciler returned, or the exception that it raised.
        stopping: Whether the process is shutting down.
        conflicts: The number of consecutive resourceVersion conflicts of this request before this reconcile.
        leading: Whether this process is still the leader. A `NotLeader` then came from elsewhere, such as a forked
            worker. It is an error, because no other replica takes over the request.
    """
    if end is None:
        return _SUCCESS
    if isinstance(end, Result):
        if end.requeue_after > 0:
            return Outcome("after", "requeue_after", delay=end.requeue_after)
        return _REQUEUE if end.requeue else _SUCCESS
    if isinstance(end, NotLeader) and leading:
        return _ERROR
    if isinstance(end, (Stopping, NotLeader)) or (stopping and isinstance(end, Stopped)):
        return _DROP
    if isinstance(end, TerminalError):
        return _TERMINAL
    if isinstance(end, Conflict) and end.kind == "resource-version":
        label: Literal["error", "requeue"] = "error" if conflicts + 1 >= CONFLICTS_IN_A_ROW else "requeue"
        return Outcome("limit", label, conflict=True)
    if isinstance(end, (ReconcileError, ReconcileTimeout, ApiError)):
        return _ERROR
    if isinstance(end, ExceptionGroup):
        parts = [
            outcome_of(part, stopping=stopping, conflicts=conflicts, leading=leading)
            for part in end.exceptions
        ]
        return next((one for one in (_PANIC, _ERROR) if one in parts), parts[0])
    return _PANIC
