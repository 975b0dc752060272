"""A handler with a delay runs early only if its status has a value that no copy would have."""

import copy
import enum
from dataclasses import dataclass, field, replace

import msgspec
import pytest

from captf_runtime.operator.progress import is_assigned, values_of


class Phase(enum.StrEnum):
    SYNCED = "Synced"


@dataclass
class Server:
    name: str


@dataclass
class Status:
    text: str = "Synced"
    phase: Phase = Phase.SYNCED
    count: int = 1
    servers: list[Server] = field(default_factory=lambda: [Server("first")])


def given_status() -> Status:
    return msgspec.json.decode(msgspec.json.encode(Status()), type=Status)


@pytest.mark.parametrize("copy_of", [replace, copy.deepcopy])
def test_copy_is_not_assigned(copy_of) -> None:
    given = given_status()
    assert not is_assigned({(name,) for name in vars(given)}, values_of(given), copy_of(given))


@pytest.mark.parametrize(
    ("name", "expected"), [("text", True), ("servers", True), ("phase", False), ("count", False)]
)
def test_new_status_is_assigned_unless_equal_values_are_one_object(name: str, expected: bool) -> None:
    assert is_assigned({(name,)}, values_of(given_status()), Status()) is expected
