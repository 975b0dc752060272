"""Selects the tests of a run, and orders them for xdist's workers."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

import pytest

from captf_controllers.api.kinds import WORKLOAD_KINDS

_KINDS = [kind.kind for kind in WORKLOAD_KINDS]
#: The tests in these folders often wait for a timer or for another process, and rarely need CAPTF's CRDs.
_WAITING = ("tests/integration/runtime/", "tests/integration/runner/", "tests/conformance/", "examples/")
#: The folders of the reconcile tests.
RECONCILE_TESTS = tuple(
    f"tests/integration/{folder}/"
    for folder in ("approvals", "deletion", "inputs", "jobs", "ledger", "reconcile", "state", "stored_data")
)
#: The tests in these folders use virtual time or timeouts of a minute, unless they have the marker `real_apiserver`.
_VIRTUAL_TIME = ("tests/chaos/", *RECONCILE_TESTS)


def uses_virtual_time(item: pytest.Item) -> bool:
    """Return whether a test also passes if it gets only spare CPU time."""
    return item.nodeid.startswith(_VIRTUAL_TIME) and not item.get_closest_marker("real_apiserver")


def repeated_kinds(items: list[pytest.Item]) -> set[pytest.Item]:
    """Return the tests that repeat a row of a parametrized test for another kind of object.

    The rows take turns with the kinds, so each row still runs and each test function still runs for every kind. Unit
    tests are never returned, and neither is a table that has different rows for different kinds.
    """
    tables: dict[str, dict[tuple[int, ...], dict[str, pytest.Item]]] = {}
    for item in items:
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        kinds = [value for value in values if value in _KINDS]
        if len(kinds) == 1 and not item.nodeid.startswith("tests/unit/"):
            row = tuple(id(value) for value in values if value not in _KINDS)
            tables.setdefault(item.nodeid.partition("[")[0], {}).setdefault(row, {})[kinds[0]] = item
    return {
        tests[kind]
        for rows in tables.values()
        if len({frozenset(tests) for tests in rows.values()}) == 1
        for turn, tests in enumerate(rows.values())
        for index, kind in enumerate(sorted(tests))
        if index % len(rows) != turn % min(len(rows), len(tests))
    }


def order_for_workers(items: list[pytest.Item], workers: int) -> list[pytest.Item]:
    """Return the tests in an order that keeps the CPUs busy until the end of the run.

    xdist gives each worker a contiguous slice of the list, and an idle worker steals from the end of another slice.
    The last slice starts with the tests that wait, and the others share the modules with slow tests. The run therefore
    ends with short tests, and a worker's API server rarely has to change its CRDs.
    """
    marked = {item.path for item in items if any(map(item.get_closest_marker, ("slow", "real_apiserver")))}
    waiting: list[pytest.Item] = []
    slow: dict[Path, list[pytest.Item]] = {}
    short: list[pytest.Item] = []
    for item in sorted(items, key=lambda item: not _is_system_test(item)):
        if item.nodeid.startswith(_WAITING):
            waiting.append(item)
        elif item.path in marked or _is_system_test(item):
            slow.setdefault(item.path, []).append(item)
        else:
            short.append(item)
    starts: list[list[pytest.Item]] = [[] for _ in range(workers)]
    for number, tests in enumerate(slow.values()):
        starts[number % max(1, workers - 1)] += tests
    starts[-1] += waiting
    ordered: list[pytest.Item] = []
    remaining = iter(short)
    for worker, start in enumerate(starts):
        size = (len(items) - len(ordered)) // (workers - worker)
        ordered += [*start, *islice(remaining, max(0, size - len(start)))]
    return ordered


def _is_system_test(item: pytest.Item) -> bool:
    return item.nodeid.startswith("tests/system/")
