"""The single place where the manager emits events, so that all events have the same form and size limit.

The reasons are defined in `captf_controllers.api.reasons`. `captf_controllers.status.transitions` decides which
condition changes produce an event. An event is emitted once per transition or occurrence, not once per reconcile.
A failure to emit an event never fails the reconcile.
"""

from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple, Protocol

from captf_controllers.status.conditions import MAX_NOTE_BYTES, clamp, legible
from captf_runtime.objects import Object

CONTROLLER: Final = "captf-manager"
"""The reportingController of the manager's events. The runner uses `captf.io/runner`."""

RECONCILE: Final = "Reconcile"
DELETE: Final = "Delete"
"""The action of an event about the removal of a finalizer. All other events have the action `Reconcile`."""

EventType = Literal["Normal", "Warning"]
Action = Literal["Reconcile", "Delete"]


#: A suggested command, up to the end of its sentence or its parentheses.
_COMMAND: Final = re.compile(r"\b(?:kubectl|captf|clusterctl) .*?(?=[.;)](?:\s|$)|$)", re.MULTILINE)


def shorten(note: str, limit: int = MAX_NOTE_BYTES) -> str:
    """Truncate a note to `limit` bytes. A command that does not fit is omitted, because a part of it may do harm."""
    text = legible(note)
    kept = clamp(text, limit)
    if kept == text:
        return text
    end = len(kept) - 1  # The last character is the ellipsis.
    cut = next((one.start() for one in _COMMAND.finditer(text) if one.start() < end < one.end()), end)
    return text[:cut] + kept[end:]


class EventSink(Protocol):
    """The destination of events: a `captf_runtime.events.Recorder`, or a list in tests."""

    def emit(
        self,
        obj: Object,
        type: EventType,
        reason: str,
        action: str,
        note: str,
        *,
        related: Object | None = None,
        important: bool = False,
    ) -> None:
        """Record an event. The call never blocks and never raises."""
        ...


class Events(NamedTuple):
    """Emits events for one object. If `sink` is None, the events are dropped."""

    sink: EventSink | None
    obj: Object

    def normal(self, reason: str, note: str) -> None:
        self.emit("Normal", reason, note)

    def emit(
        self,
        type_: EventType,
        reason: str,
        note: str,
        *,
        job: Object | None = None,
        action: Action = RECONCILE,
    ) -> None:
        """Emit an event, optionally related to a Job. A long note is truncated with `shorten`."""
        if self.sink is not None:
            # A deletion event is emitted only once and is never repeated, so it must not be dropped.
            important, note = action == DELETE or type_ == "Warning", shorten(note)
            self.sink.emit(self.obj, type_, reason, action, note, related=job, important=important)
