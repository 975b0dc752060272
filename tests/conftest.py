"""The test environment that all tests of a process share. It is reset before each test that uses it."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, islice

import pytest
from tests.support.environment import Harness


@pytest.fixture(scope="session")
def shared_harness() -> Iterator[Harness]:
    """Start the shared test environment. Tests use the ``harness`` fixture, which resets it."""
    with Harness() as harness:
        yield harness


@pytest.fixture
def harness(shared_harness: Harness) -> Harness:
    """Return a test environment that contains only the CRDs, two namespaces and an identity."""
    shared_harness.reset()
    return shared_harness


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Start each xdist worker with a share of the system tests, so that no long test runs alone at the end.

    With `--dist=worksteal`, each worker first gets an equal, contiguous part of the list.
    """
    workers = getattr(config, "workerinput", {}).get("workercount", 1)
    system = [item for item in items if item.nodeid.startswith("tests/system/")]
    others = (item for item in items if not item.nodeid.startswith("tests/system/"))
    modules = [list(module) for _, module in groupby(system, key=lambda item: item.path)]
    ordered: list[pytest.Item] = []
    for worker in range(workers):
        share = [item for module in modules[worker::workers] for item in module]
        size = (len(items) - len(ordered)) // (workers - worker)
        ordered += [*share, *islice(others, max(0, size - len(share)))]
    if workers > 1:
        items[:] = [*ordered, *others]
