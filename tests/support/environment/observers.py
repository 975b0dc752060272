"""Records the manager's writes and events for a test, and interrupts a reconcile."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from captf_runtime.objects import Object, name_of, namespace_of, uid_of


class Crash(BaseException):
    """Simulates a killed manager. It is a ``BaseException`` so that the controller cannot handle it."""


class WriteWatch:
    """A client observer that runs a callback right after the API server has committed each write of the manager.

    The callback ``after`` receives the number of the write, starting at 1, and runs in the writing thread. It may
    change objects in the middle of the reconcile, or raise ``Crash``.
    """

    def __init__(self) -> None:
        self.count = 0
        self.after: Callable[[int], object] | None = None

    def request(self, *, method: str, verb: str, host: str, code: str, seconds: float) -> None:
        """Count a successful write and run the callback."""
        if method == "GET" or not code.startswith("2"):
            return
        self.count += 1
        if self.after is not None:
            self.after(self.count)

    def retry(self, *, verb: str, host: str, code: str) -> None:
        """Ignore retries, because ``request`` reports every committed write."""

    def watch(self, after: Callable[[int], object] | None) -> None:
        """Reset the counter and call ``after`` for each later write. None removes the callback."""
        self.count, self.after = 0, after


class EventLog:
    """An event recorder that keeps all events in a list, in order."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []

    def emit(
        self,
        obj: Object,
        type: str,
        reason: str,
        action: str,
        note: str,
        *,
        related: Object | None = None,
        important: bool = False,
    ) -> None:
        self.events.append(
            {
                "kind": obj.get("kind"),
                "namespace": namespace_of(obj),
                "name": name_of(obj),
                "uid": uid_of(obj),
                "type": type,
                "reason": reason,
                "action": action,
                "note": note,
                "related": name_of(related) if related is not None else "",
            }
        )

    def reasons(self, name: str | None = None) -> list[str]:
        """Return the reasons of the events of the named object, or of all objects, in order."""
        return [event["reason"] for event in self.events if name is None or event["name"] == name]

    def of(self, reason: str, name: str | None = None) -> list[dict[str, Any]]:
        """Return the events with this reason, optionally only those of the named object."""
        return [
            event
            for event in self.events
            if event["reason"] == reason and (name is None or event["name"] == name)
        ]
