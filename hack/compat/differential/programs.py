"""Generate the programs, and compare their outcomes. No I/O."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

STEPS = 8

Outcome = list[dict[str, Any]]
"""The stored status of a program's object after each step. It ends early if a step does not finish."""


class Step(NamedTuple):
    """One status that a handler produces. No other writer exists.

    Attributes:
        handler: "reconcile", "timer" or "daemon".
        style: "new" builds a status from `values`, "copy" sets them in the status that the handler has, and "append"
            adds a server to that status.
        first: What the handler does before it returns. "update" stores a key with `run.update_status` unless it sees
            that key, and "patch" writes its progress with `run.client`.
        fault: What happens to the step's first status write. "lost" loses the response, and "failed" stores nothing.
    """

    handler: str
    style: str
    values: dict[str, Any]
    first: str
    fault: str


class Program(NamedTuple):
    """The steps for one object, whose status type is a "wire" class, a "dataclass" or a "pydantic" model."""

    name: str
    model: str
    steps: list[Step]


def generate(seed: int) -> Program:
    """Return the program of a seed."""
    draw = random.Random(seed)
    handlers = draw.choice(
        [["reconcile"], ["reconcile", "daemon"], ["reconcile", "timer"], ["reconcile", "daemon", "timer"]]
    )
    preludes = draw.choice([[""], ["", "patch"], ["", "update"], ["", "patch", "update"]])
    steps = []
    for _ in range(STEPS):
        handler = draw.choice(handlers)
        style = draw.choice(["new", "copy", "copy", "append"])
        first = "" if handler == "daemon" else draw.choice(preludes)
        steps.append(Step(handler, style, _values(draw), first, draw.choice(["", "", "lost", "failed"])))
    return Program(f"program-{seed}", ("wire", "dataclass", "pydantic")[seed % 3], steps)


def _values(draw: random.Random) -> dict[str, Any]:
    def names() -> list[str]:
        return draw.sample("abcd", draw.randint(0, 3))

    details = [{}, {"state": "running"}, {"state": "running", "ready": True}]
    values = {
        "phase": draw.choice(["Pending", "Running", ""]),
        "progress": draw.choice([0, 100]),
        "tags": names(),
        "servers": [{"id": name, **draw.choice(details)} for name in names()],
        "sizes": {name: draw.randint(0, 1) for name in names()},
        "network": {"mtu": draw.choice([1500, 9000]), "addresses": names()},
    }
    return {key: values[key] for key in draw.sample([*values], 4)}


def expectations(
    releases: Sequence[Outcome], witnesses: Sequence[Outcome] = ()
) -> Iterator[tuple[int, str, Any]]:
    """Yield the step, the field and the value wherever the releases agree.

    They agree if the last of `releases` and at least one other release or witness have had the same values of the field
    in all steps so far. That includes the case that all have. It also protects a correction of an older release.
    """
    *others, newest = releases
    for field in newest[0] if newest else ():
        agreeing = [*others, *witnesses]
        for step, status in enumerate(newest):
            agreeing = [each for each in agreeing if each[step:] and each[step][field] == status[field]]
            if agreeing:
                yield step, field, status[field]


def difference(outcome: Outcome, expected: Sequence[tuple[int, str, Any]]) -> str:
    """Describe the first value that is not the expected one, or return ""."""
    for step, field, value in sorted(expected, key=lambda each: each[:2]):
        found: Mapping[str, Any] = outcome[step] if step < len(outcome) else {}
        if not found:
            return f"step {step + 1} does not finish"
        if found[field] != value:
            return f"after step {step + 1}, {field} is {found[field]!r} instead of {value!r}"
    return ""
