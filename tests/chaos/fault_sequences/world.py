"""The true state of the platform and of the Node, and the faults that change it. A step of time is two minutes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal, NamedTuple

from captf_controllers.runner.missing.entries import Entry

Subject = Literal["machine", "member", "group", "cluster"]
Response = Literal["found", "not found", "other name"]

PARTS = ("disk", "record", "vm")
STEP_MINUTES = 2
#: The steps that cover three and ten minutes, and for which a Machine can still report a dead Node as Ready.
SHORT_WAIT, LONG_WAIT, NODE_LAG = 2, 5, 2
MAX_FAULTS = 3


class World(NamedTuple):
    """Each time is an age in steps, so that equal situations at different times are one state.

    Attributes:
        is_renamed: whether the VM has another name, and no UUID or MAC address that shows it to be the same.
        lag: for how long the Machine has reported a Node as Ready that is not.
        listed: the stored entries without their times, each with its age.
        first_check, last_check: the ages of a pool's `CheckSeries`.
    """

    faults: frozenset[str] = frozenset()
    vm: Literal["here", "elsewhere", "gone"] = "here"
    node_can_run: bool = True
    is_renamed: bool = False
    has_stranger: bool = False
    has_disk: bool = True
    has_record: bool = True
    credentials: Literal["tested", "new", "wrong"] = "tested"
    has_wrong_settings: bool = False
    lies_once: bool = False
    refresh_fails: bool = False
    lag: int = 0
    down_for: int | None = None
    listed: tuple[tuple[Entry, int], ...] = ()
    unread: tuple[str, ...] = ()
    first_check: int | None = None
    last_check: int | None = None
    is_deleting: bool = False

    @property
    def node_works(self) -> bool:
        return self.vm != "gone" and self.node_can_run

    @property
    def is_in_account(self) -> bool:
        return self.credentials != "wrong" and not self.has_wrong_settings

    def exists(self, part: str) -> bool:
        return {"vm": self.vm != "gone", "disk": self.has_disk, "record": self.has_record}[part]

    def response(self, part: str) -> Response:
        if not self.is_in_account:
            return "not found"
        if part != "vm":
            return "found" if self.exists(part) else "not found"
        if self.lies_once or not (self.vm == "here" or self.has_stranger):
            return "not found"
        return "other name" if self.has_stranger or self.is_renamed else "found"


#: The name of each fault, when it can happen, and what it changes.
FAULTS = {
    "VM deleted": (lambda world: world.vm != "gone", {"vm": "gone"}),
    "VM migrated": (lambda world: world.vm == "here", {"vm": "elsewhere"}),
    "Node down": (lambda world: world.vm != "gone", {"node_can_run": False}),
    "VM renamed": (lambda world: world.vm != "gone", {"is_renamed": True}),
    "ID reused": (lambda world: world.vm != "here", {"has_stranger": True}),
    "disk deleted": (lambda world: True, {"has_disk": False}),
    "record deleted": (lambda world: True, {"has_record": False}),
    "rotation": (lambda world: True, {"credentials": "new"}),
    "wrong credentials": (lambda world: True, {"credentials": "wrong"}),
    "wrong settings": (lambda world: True, {"has_wrong_settings": True}),
    "one wrong response": (lambda world: True, {"lies_once": True}),
    "refresh fails": (lambda world: world.is_deleting, {"refresh_fails": True}),
}
_REPAIRS = (
    (lambda world: world.vm == "elsewhere" and not world.has_stranger, {"vm": "here"}),
    (lambda world: not world.node_can_run, {"node_can_run": True}),
    (lambda world: world.credentials != "tested", {"credentials": "tested"}),
    (lambda world: world.has_wrong_settings, {"has_wrong_settings": False}),
)


def events(world: World, subject: Subject) -> Iterator[World]:
    """Yield each world that can follow without a Job."""
    has_node = subject in ("machine", "member")
    yield after_step(world, subject)
    yield world._replace(is_deleting=True, first_check=None, last_check=None)
    if has_node:
        yield _with_reported_node(world)
    yield from (world._replace(**change) for is_possible, change in _REPAIRS if is_possible(world))
    if len(world.faults) == MAX_FAULTS:
        return
    for name, (is_possible, change) in FAULTS.items():
        if name not in world.faults and is_possible(world) and (has_node or name != "Node down"):
            yield world._replace(faults=world.faults | {name}, **change)


def after_step(world: World, subject: Subject) -> World:
    def older(age: int | None) -> int | None:
        return None if age is None else age + 1

    world = world._replace(
        listed=tuple((entry, age + 1) for entry, age in world.listed),
        down_for=older(world.down_for),
        first_check=older(world.first_check),
        last_check=older(world.last_check),
    )
    if subject in ("machine", "member"):
        lag = 0 if world.node_works or world.down_for is not None else world.lag + 1
        world = world._replace(lag=lag)
        if lag >= NODE_LAG or world.node_works:
            world = _with_reported_node(world)
    return normalized(world, subject)


def _with_reported_node(world: World) -> World:
    if world.node_works:
        return world._replace(down_for=None, lag=0)
    return world if world.down_for is not None else world._replace(down_for=0, lag=0)


def normalized(world: World, subject: Subject) -> World:
    """Shorten each gap between two times to the longest one that the table can distinguish."""
    longest = LONG_WAIT if subject in ("machine", "member") else SHORT_WAIT
    # Only the age of a VM is compared with the Node, and only that of a pool's entry with a check.
    listed = [
        (entry, age if entry.is_vm or subject == "group" else min(age, SHORT_WAIT))
        for entry, age in world.listed
    ]
    ages = {0, world.down_for, world.first_check, world.last_check, *(age for _, age in listed)} - {None}
    shorter: dict[int | None, int | None] = {None: None}
    previous = total = 0
    for age in sorted(ages):
        total += min(age - previous, longest)
        shorter[age] = total
        previous = age
    return world._replace(
        listed=tuple((entry, shorter[age]) for entry, age in listed),
        down_for=shorter[world.down_for],
        first_check=shorter[world.first_check],
        last_check=shorter[world.last_check],
    )
