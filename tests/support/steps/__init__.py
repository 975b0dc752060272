"""Typed steps for scenario tests: what users, Jobs and faults do to an object, and how the controller responds.

A step is a function of a ``Case``. The modules of this package group the steps by role:

- ``given`` creates the object and brings it to a starting point.
- ``do`` acts as a user, a Job or Kubernetes would, and ``inject`` causes faults.
- ``reconcile`` runs one reconcile and asserts its result. ``delays`` names the expected requeue delays.
- ``check`` asserts on conditions, events and annotations without reconciling.

Example::

    run_steps(case, given.held_deletion, reconcile.requeues(delays.POLL, "StateLost"))
    run_steps(case, do.abandon, reconcile.abandons, check.event_once("InfrastructureAbandoned"))
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support.deletion_case import Case

Step = Callable[[Case], object]


class Scenario:
    """A sequence of steps. A scenario is itself a step, so it can be part of a longer one."""

    def __init__(self, *steps: Step) -> None:
        self.steps = steps
        # pytest uses this attribute as the ID of a parameter.
        self.__name__ = ", ".join(map(describe, steps)) or "no steps"

    def __call__(self, case: Case) -> None:
        for done, step in enumerate(self.steps, start=1):
            try:
                step(case)
            except Exception as error:
                error.add_note(f"Failed in the last of these steps: {describe(Scenario(*self.steps[:done]))}")
                raise


def run_steps(case: Case, *steps: Step) -> None:
    """Run the steps in order. A failure lists the steps up to the one that failed."""
    Scenario(*steps)(case)


def scenarios(*unnamed: Scenario, **by_name: Scenario) -> pytest.MarkDecorator:
    """Run the decorated test once for each scenario, which it receives as ``scenario``.

    The test ID is the scenario's keyword. A short scenario needs no keyword, because its ID lists its steps.
    """
    with_ids = (pytest.param(scenario, id=name) for name, scenario in by_name.items())
    return pytest.mark.parametrize("scenario", [*unnamed, *with_ids])


def scenario_id(value: object) -> str | None:
    """Return the test ID of a parameter that is a step or a tuple of steps."""
    if isinstance(value, tuple):
        return "-".join(map(describe, value))
    return getattr(value, "__name__", None)


def named(name: str, step: Step) -> Step:
    """Give a step that was built from arguments the name that test IDs and failures show."""
    step.__name__ = name
    return step


def describe(step: Step) -> str:
    """Return the name of a step, or the names of all steps of a scenario."""
    return step.__name__
