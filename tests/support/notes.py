"""A small custom resource for the tests of `Operator`."""

from collections.abc import Callable
from typing import Any

from captf_runtime import Client
from captf_runtime.resources import Resource, Typed, Wire
from captf_runtime.testing.waiting import eventually

StartOperator = Callable[..., None]


class NoteSpec(Wire, frozen=True):
    text: str = ""


class NoteStatus(Wire, frozen=True):
    text: str = ""
    ticks: int = 0
    server: str = ""


Note = Typed[NoteSpec, NoteStatus]
NOTE = Resource("example.com", "v1", "Note", "notes", spec=NoteSpec, status=NoteStatus)


def create_note(
    client: Client, name: str, text: str = "", namespace: str = "default", **metadata: Any
) -> Note:
    return NOTE.create(client, name, namespace, spec=NoteSpec(text), **metadata)


def ready(client: Client, name: str, namespace: str = "default") -> str:
    """Return the status, reason and message of the Ready condition as one line, or "" if it is not set."""
    condition = NOTE.get(client, name, namespace).conditions.get("Ready")
    return f"{condition.status} {condition.reason} {condition.message}" if condition else ""


def wait_for_ready(
    client: Client, name: str, expected: str = "True Reconciled", namespace: str = "default"
) -> str:
    """Wait until the result of `ready` contains `expected`, and return that result."""

    def check() -> str:
        line = ready(client, name, namespace)
        assert expected in line, f"{name}: {line!r} does not contain {expected!r}"
        return line

    return eventually(check)
