"""Test configuration for the whole repository: Hypothesis settings, missing binaries, and the selection of tests."""

from __future__ import annotations

import gc
import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from captf_runtime import log
from captf_runtime.testing import programs, pytest_plugin

# The duration of an example depends on the machine's load, so no deadline applies. The profile extends the current
# one, because Hypothesis selects its own profile in CI.
settings.register_profile(
    "any speed",
    settings(),
    max_examples=int(os.environ.get("CAPTF_EXAMPLES", "100" if os.environ.get("CI") else "50")),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("any speed")
# Hypothesis mixes the constants of all imported project modules into its examples. The imports depend on which tests
# a worker ran before, so even a derandomized search would differ between runs of one commit. No setting turns this off.
assert hasattr(providers, "_get_local_constants"), "this version of Hypothesis collects constants elsewhere"
providers._get_local_constants = lambda: providers._local_constants

# With Python's default of 700, the garbage collector takes a quarter of the CPU time of the test collection.
gc.set_threshold(20_000)

#: The fixtures that repeat a test for TerraformCluster, TerraformMachine and TerraformMachinePool.
_KIND_FIXTURES = {"case", "member_case", "mutable_case"}


@pytest.fixture(autouse=True)
def default_log_level() -> Iterator[None]:
    """Undo a test's change of the process-wide log level, which would add log lines to the output of later tests."""
    yield
    if log.get_level() != "warning":
        log.configure("warning", "text")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option with which `make test-quick` saves time."""
    parser.addoption(
        "--rotate-kinds",
        action="store_true",
        help="run each row of a parametrized test for one kind of object instead of all",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Put the cached binaries on PATH, and register the library's plugin if the package is not installed."""
    os.environ["PATH"] += "".join(f"{os.pathsep}{folder}" for folder in programs.caches())
    if not config.pluginmanager.is_registered(pytest_plugin):
        config.pluginmanager.register(pytest_plugin, "captf_runtime")


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call() -> Iterator[None]:
    """Skip a test that needs a binary which cannot be installed. In CI the test fails instead."""
    return (yield from _unless_a_program_is_missing())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Iterator[None]:
    """Skip or fail a test whose fixture needs such a binary."""
    return (yield from _unless_a_program_is_missing())


def _unless_a_program_is_missing() -> Iterator[None]:
    try:
        return (yield)
    except programs.ProgramMissing as missing:
        if os.environ.get("CI"):
            raise
        pytest.skip(str(missing))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect repeated kinds if that is requested, and order the tests for xdist."""
    if config.getoption("rotate_kinds") and (repeated := _repeated_kinds(items)):
        config.hook.pytest_deselected(items=list(repeated))
        items[:] = [item for item in items if item not in repeated]
    _balance_workers(items)


def _repeated_kinds(items: list[pytest.Item]) -> set[pytest.Item]:
    """Return the tests that repeat a row of a parametrized test for another kind.

    The rows take turns with the kinds, so each row runs once and each test function still runs for every kind.
    """
    tables: dict[str, dict[tuple[int, ...], list[pytest.Item]]] = {}
    for item in items:
        spec = getattr(item, "callspec", None)
        if spec is not None and spec.params.keys() & _KIND_FIXTURES:
            row = tuple(id(value) for name, value in spec.params.items() if name not in _KIND_FIXTURES)
            tables.setdefault(item.nodeid.partition("[")[0], {}).setdefault(row, []).append(item)
    return {
        item
        for rows in tables.values()
        for turn, kinds in enumerate(rows.values())
        for index, item in enumerate(kinds)
        if index % len(rows) != turn % min(len(rows), len(kinds))
    }


def _balance_workers(items: list[pytest.Item]) -> None:
    """Start each xdist worker with an equal share of the modules that contain slow tests.

    xdist gives each worker a contiguous slice of the list, and an idle worker steals from the end of another slice.
    The run therefore ends with short tests, and modules with expensive fixtures stay on one worker.
    """
    marked = (item for item in items if any(map(item.get_closest_marker, ("slow", "real_apiserver"))))
    long = sorted({item.path for item in marked}, key=lambda path: (path.parent.name != "system", path))
    modules: dict[Path, list[pytest.Item]] = {}
    for item in items:
        modules.setdefault(item.path, []).append(item)
    short = (item for path, tests in modules.items() if path not in long for item in tests)
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    ordered: list[pytest.Item] = []
    for worker in range(workers):
        end = len(ordered) + (len(items) - len(ordered)) // (workers - worker)
        for path in long[worker::workers]:
            ordered += modules[path]
        ordered += islice(short, max(0, end - len(ordered)))
    items[:] = [*ordered, *short]


def pytest_collection_finish() -> None:
    """Freeze the collected tests, which live until the end, so that the garbage collector does not scan them."""
    gc.freeze()
