"""A pytest plugin that gives every randomized test the seed in `CAPTF_CHAOS_SEED`.

A test is randomized if it uses Hypothesis, or if it has an integer parameter named `seed`. The plugin adds the run's
seed to that parameter. Without the variable, the parameter keeps its value.
"""

from __future__ import annotations

import os

import pytest
from hack.soak import SEED_VARIABLE, fresh_seed
from hypothesis import is_hypothesis_test, settings


def seed_of_run() -> int | None:
    """Return the seed of this test run, or None if the tests use their fixed seeds."""
    value = os.environ.get(SEED_VARIABLE) or "fixed"
    if value == "fixed":
        return None
    if value == "random":
        # xdist's workers inherit the choice.
        value = os.environ[SEED_VARIABLE] = str(fresh_seed())
    if not value.isdecimal():
        raise pytest.UsageError(f"{SEED_VARIABLE} is {value!r}. Set it to a number or to random.")
    return int(value)


class Seeds:
    """Seeds the randomized tests, and adds the markers by which `make soak` selects them."""

    def __init__(self, config: pytest.Config) -> None:
        self._seed = seed_of_run()
        if self._seed is not None:
            config.option.hypothesis_seed = self._seed
            # In CI, Hypothesis would ignore the seed.
            settings.register_profile("seeded", settings(), derandomize=False)
            settings.load_profile("seeded")

    def pytest_report_header(self) -> list[str]:
        return [] if self._seed is None else [f"{SEED_VARIABLE}={self._seed}"]

    def pytest_itemcollected(self, item: pytest.Function) -> None:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        if "seed" in parameters:
            parameters["seed"] += self._seed or 0
            item.add_marker("sequence" if item.nodeid.startswith("tests/chaos/") else "randomized")
        elif is_hypothesis_test(item.obj):
            item.add_marker("randomized")
